//! SENTINEL and ROLE, with which a library that knows several nodes finds one that is alive.
//!
//! Every node serves every key, so each node presents itself as a sentinel and as the master.

use bytes::Bytes;

use super::{ServerCommand, help, server};
use crate::command::answer;
use crate::connection::clients::Client;
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::front::Front;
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
        "2.8.4" "O(1)" "Describes this node as the masters named breccia and mymaster.";
    "sentinel|replicas" 3 [NO_SCRIPT] NO_KEYS parse(|_, _| answer(|reply| reply.array(0))),
        "5.0.0" "O(1)" "Returns no replicas.";
    "sentinel|slaves" 3 [NO_SCRIPT] NO_KEYS parse(|_, _| answer(|reply| reply.array(0))),
        "2.8.0" "O(1)" "Returns no replicas.";
    "sentinel|sentinels" 3 [NO_SCRIPT] NO_KEYS parse(|_, _| answer(|reply| reply.array(0))),
        "2.8.4" "O(1)" "Returns no other sentinels.";
    "sentinel|help" 2 [LOADING STALE] NO_KEYS parse(help), "6.2.0" "O(1)" "Lists the subcommands.";
};

/// The names that SENTINEL MASTERS reports. Some libraries find their master only in that list.
const MASTER_NAMES: [&str; 2] = ["breccia", "mymaster"];

/// A question about the master.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SentinelQuery {
    Address,
    Master(Bytes),
    Masters,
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
    let own = topology.members.iter().find(|member| member.node == topology.own);
    let advertised = own.filter(|_| front.shared.options.is_advertised).map(|own| own.resp.clone());
    let address = advertised.unwrap_or_else(|| client.local_address.to_string());
    let (host, port) = address.rsplit_once(':').unwrap_or_default();
    let host = host.trim_matches(['[', ']']);
    let describe = |encoder: &mut Encoder, name: &[u8]| {
        // No other sentinel has to agree, so the quorum is 1.
        let fields = [
            ("ip", host),
            ("port", port),
            ("flags", "master"),
            ("role-reported", "master"),
            ("num-slaves", "0"),
            ("num-other-sentinels", "0"),
            ("quorum", "1"),
        ];
        encoder.map(1 + fields.len());
        encoder.bulk(b"name");
        encoder.bulk(name);
        fields
            .iter()
            .flat_map(|(name, value)| [name, value])
            .for_each(|it| encoder.bulk(it.as_bytes()));
    };
    match query {
        SentinelQuery::Address => encoder.bulks([host, port].into_iter()),
        SentinelQuery::Master(name) => describe(encoder, name),
        SentinelQuery::Masters => {
            encoder.array(MASTER_NAMES.len());
            MASTER_NAMES.iter().for_each(|name| describe(encoder, name.as_bytes()));
        }
    }
    Ok(())
}
