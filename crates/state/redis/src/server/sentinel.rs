//! SENTINEL and ROLE, with which a library that knows several nodes finds one that is alive.
//!
//! Every node serves every key, so each node presents itself as a sentinel and as the master.

use bytes::Bytes;

use super::{ServerCommand, help, server};
use crate::command::answer;
use crate::connection::clients::Client;
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::front::{Endpoint, Front, Topology};
use crate::messages::Hub;
use crate::table::{Spec, commands, contain, parse};

pub(crate) const COMMANDS: &[Spec] = commands! { Server
    "sentinel" -2 [] NO_KEYS contain(SUBCOMMANDS),
        "2.8.4" "O(1)" "Presents this node as the master, for clients of Redis Sentinel.";
    "role" 1 [NO_SCRIPT LOADING STALE FAST] NO_KEYS parse(|_, _| answer(encode_role)),
        "2.8.12" "O(1)" "Reports that this node accepts writes.";
};

const SUBCOMMANDS: &[Spec] = commands! { Server
    "sentinel|get-master-addr-by-name" 3 [NO_SCRIPT] NO_KEYS
        parse(|_, _| server(ServerCommand::Sentinel(SentinelQuery::Address))),
        "2.8.4" "O(1)" "Returns the address of this node, for any name.";
    "sentinel|master" 3 [NO_SCRIPT] NO_KEYS
        parse(|words, _| server(ServerCommand::Sentinel(SentinelQuery::Master(words.bytes(2))))),
        "2.8.4" "O(1)" "Describes this node as the master, for any name.";
    "sentinel|masters" 2 [NO_SCRIPT] NO_KEYS
        parse(|_, _| server(ServerCommand::Sentinel(SentinelQuery::Masters))),
        "2.8.4" "O(1)" "Describes this node as the master of each configured name.";
    "sentinel|replicas" 3 [NO_SCRIPT] NO_KEYS parse(|_, _| answer(|reply| reply.array(0))),
        "5.0.0" "O(1)" "Returns no replicas.";
    "sentinel|slaves" 3 [NO_SCRIPT] NO_KEYS parse(|_, _| answer(|reply| reply.array(0))),
        "2.8.0" "O(1)" "Returns no replicas.";
    "sentinel|sentinels" 3 [NO_SCRIPT] NO_KEYS
        parse(|_, _| server(ServerCommand::Sentinel(SentinelQuery::Sentinels))),
        "2.8.4" "O(N)" "Describes the other nodes as sentinels.";
    "sentinel|help" 2 [LOADING STALE] NO_KEYS parse(help), "6.2.0" "O(1)" "Lists the subcommands.";
};

/// The definition without other sentinels, for [`find_at`](crate::table::find_at).
pub(crate) const LEGACY: &[Spec] = commands! { Server
    "sentinel" -2 [] NO_KEYS contain(LEGACY_SUBCOMMANDS),
        "2.8.4" "O(1)" "Presents this node as the master, for clients of Redis Sentinel.";
};

const LEGACY_SUBCOMMANDS: &[Spec] = commands! { Server
    "sentinel|get-master-addr-by-name" 3 [NO_SCRIPT] NO_KEYS
        parse(|_, _| server(ServerCommand::Sentinel(SentinelQuery::Address))),
        "2.8.4" "O(1)" "Returns the address of this node, for any name.";
    "sentinel|master" 3 [NO_SCRIPT] NO_KEYS
        parse(|words, _| server(ServerCommand::Sentinel(SentinelQuery::Master(words.bytes(2))))),
        "2.8.4" "O(1)" "Describes this node as the master, for any name.";
    "sentinel|masters" 2 [NO_SCRIPT] NO_KEYS
        parse(|_, _| server(ServerCommand::Sentinel(SentinelQuery::Masters))),
        "2.8.4" "O(1)" "Describes this node as the masters named breccia and mymaster.";
    "sentinel|replicas" 3 [NO_SCRIPT] NO_KEYS parse(|_, _| answer(|reply| reply.array(0))),
        "5.0.0" "O(1)" "Returns no replicas.";
    "sentinel|slaves" 3 [NO_SCRIPT] NO_KEYS parse(|_, _| answer(|reply| reply.array(0))),
        "2.8.0" "O(1)" "Returns no replicas.";
    "sentinel|sentinels" 3 [NO_SCRIPT] NO_KEYS parse(|_, _| answer(|reply| reply.array(0))),
        "2.8.4" "O(1)" "Returns no other sentinels.";
    "sentinel|help" 2 [LOADING STALE] NO_KEYS parse(help), "6.2.0" "O(1)" "Lists the subcommands.";
};

/// The names that SENTINEL MASTERS always reports. Some libraries find their master only there.
pub(crate) const MASTER_NAMES: [&str; 2] = ["breccia", "mymaster"];

/// A query about the master or the other sentinels.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SentinelQuery {
    Address,
    Master(Bytes),
    Masters,
    Sentinels,
}

fn encode_role(encoder: &mut Encoder) {
    encoder.array(3);
    encoder.bulk(b"master");
    encoder.integer(0);
    encoder.array(0);
}

/// Answers a query, unless the node cannot serve requests. The client then asks another node.
pub(super) async fn execute(
    front: &Front,
    client: &Client,
    query: &SentinelQuery,
    encoder: &mut Encoder,
) -> Result<(), ReplyError> {
    let topology = front.node.topology().await;
    if !topology.answers {
        return Err(ReplyError::Text("CLUSTERDOWN this node knows no leader; ask another node"));
    }
    let address = own_address(front, client, &topology);
    let others = topology.members.iter().filter(|member| member.node != topology.own);
    let count = others.clone().count().to_string();
    // No other sentinel has to agree, so the quorum is 1.
    let of_master = [
        ("flags", "master"),
        ("role-reported", "master"),
        ("num-slaves", "0"),
        ("num-other-sentinels", &count),
        ("quorum", "1"),
    ];
    match query {
        SentinelQuery::Address => encoder.bulks(host_and_port(&address).into_iter()),
        SentinelQuery::Master(name) => describe(encoder, name, &address, &of_master),
        SentinelQuery::Masters => {
            encoder.array(front.master_names.len());
            for name in front.master_names.iter() {
                describe(encoder, name.as_bytes(), &address, &of_master);
            }
        }
        SentinelQuery::Sentinels => {
            let addresses = match front.endpoint {
                Endpoint::Cluster => {
                    others.map(|it| it.resp.clone()).filter(|it| !it.is_empty()).collect()
                }
                Endpoint::Standalone => {
                    Hub::other_standalone_addresses(front.databases().peers()).await
                }
            };
            encoder.array(addresses.len());
            for address in addresses {
                describe(encoder, address.as_bytes(), &address, &[("flags", "sentinel")]);
            }
        }
    }
    Ok(())
}

/// The address at which the client reaches its endpoint on this node.
fn own_address(front: &Front, client: &Client, topology: &Topology) -> String {
    let own = topology.members.iter().find(|member| member.node == topology.own);
    match (own.filter(|_| front.shared.options.is_advertised), front.endpoint) {
        (Some(own), Endpoint::Cluster) => own.resp.clone(),
        (Some(_), Endpoint::Standalone) => front.shared.hub.standalone_address.lock().clone(),
        (None, _) => client.local_address.to_string(),
    }
}

/// Encodes the description of a master or a sentinel.
fn describe(encoder: &mut Encoder, name: &[u8], address: &str, more: &[(&str, &str)]) {
    let [host, port] = host_and_port(address);
    encoder.map(3 + more.len());
    encoder.bulk(b"name");
    encoder.bulk(name);
    for (field, value) in [("ip", host), ("port", port)].iter().chain(more) {
        encoder.bulk(field.as_bytes());
        encoder.bulk(value.as_bytes());
    }
}

fn host_and_port(address: &str) -> [&str; 2] {
    let (host, port) = address.rsplit_once(':').unwrap_or_default();
    [host.trim_matches(['[', ']']), port]
}
