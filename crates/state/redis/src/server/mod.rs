//! The commands about the server.

pub(crate) mod acl;
pub(crate) mod cluster;
pub(crate) mod command;
pub(crate) mod info;
pub(crate) mod key_count;
pub(crate) mod latency;
pub(crate) mod sentinel;
pub(crate) mod settings;
pub(crate) mod slow_log;

use breccia_ring::Role;
use breccia_types::Timestamp;
use bytes::Bytes;

use self::cluster::ClusterQuery;
use self::settings::EVENTS;
use crate::arguments::Arguments;
use crate::command::{Command, Now, Parsed, answer};
use crate::connection::clients::Client;
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::front::read::in_time;
use crate::front::{Endpoint, Front};
use crate::messages::events::KeyspaceEvents;
use crate::number::integer;
use crate::table::{self, Spec, commands, contain, parse};

pub(crate) const COMMANDS: &[Spec] = commands! { Server
    "time" 1 [LOADING STALE FAST] NO_KEYS parse(|_, _| server(ServerCommand::Time)),
        "2.6.0" "O(1)" "Returns the node's time.";
    "info" -1 [LOADING STALE DANGEROUS] NO_KEYS parse(info),
        "1.0.0" "O(1)" "Describes the server.";
    "debug" -2 [ADMIN NO_SCRIPT LOADING STALE] NO_KEYS parse(|_, _| Err(ReplyError::NoDebug)),
        "1.0.0" "O(N)" "Not supported.";
    "config" -2 [] NO_KEYS contain(CONFIG), "2.0.0" "O(N)" "Reads and changes settings.";
    "slowlog" -2 [] NO_KEYS contain(slow_log::SUBCOMMANDS),
        "2.2.12" "O(N)" "Lists and resets the slow requests.";
};

const CONFIG: &[Spec] = commands! { Server
    "config|get" -3 [ADMIN NO_SCRIPT LOADING STALE] NO_KEYS parse(config_get),
        "2.0.0" "O(N)" "Returns settings.";
    "config|set" -4 [ADMIN NO_SCRIPT LOADING STALE] NO_KEYS parse(config_set),
        "2.0.0" "O(N)" "Changes settings.";
    "config|resetstat" 2 [ADMIN NO_SCRIPT LOADING STALE] NO_KEYS
        parse(|_, _| server(ServerCommand::ResetStatistics)),
        "2.0.0" "O(1)" "Resets the statistics that INFO reports.";
    "config|help" 2 [LOADING STALE] NO_KEYS parse(help),
        "5.0.0" "O(1)" "Lists the subcommands.";
};

/// These commands fail, because a backup script would take any other reply for a new RDB file.
pub(crate) const SNAPSHOTS: &[Spec] = commands! { Server
    "bgsave" -1 [ADMIN NO_SCRIPT] NO_KEYS parse(|_, _| Err(ReplyError::Text(NO_SNAPSHOTS))),
        "1.0.0" "O(1)" "Not supported: use `breccia backup now`.";
    "lastsave" 1 [LOADING STALE FAST DANGEROUS] NO_KEYS
        parse(|_, _| Err(ReplyError::Text(NO_SNAPSHOTS))),
        "1.0.0" "O(1)" "Not supported: use `breccia backup list`.";
};

const NO_SNAPSHOTS: &str = "ERR Breccia logs every write and has no RDB file. Use `breccia backup \
    now` to make a backup, and `breccia backup list` to see the latest one";

pub(crate) const WAIT: &[Spec] = commands! { Generic
    "wait" 3 [NO_SCRIPT] NO_KEYS parse(wait),
        "3.0.0" "O(1)" "Returns the number of other nodes that have all earlier writes.";
};

/// A command that queries the server or changes its settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ServerCommand {
    /// ACL.
    Acl(Box<acl::AclCommand>),
    /// What time it is.
    Time,
    /// INFO.
    Info {
        /// What is asked for; the usual if nothing is.
        sections: Vec<String>,
    },
    /// Settings.
    GetSettings {
        /// What their names match.
        patterns: Vec<Bytes>,
    },
    /// Changes settings.
    ChangeSettings {
        /// Their names and new values.
        changes: Vec<(Bytes, Bytes)>,
    },
    /// Resets the statistics.
    ResetStatistics,
    /// SLOWLOG.
    SlowLog(slow_log::SlowLogCommand),
    /// LATENCY.
    Latency(latency::LatencyCommand),
    /// MEMORY STATS.
    MemoryStatistics,
    /// Where the master is.
    Sentinel(sentinel::SentinelQuery),
    /// Where slots are.
    Cluster(ClusterQuery),
    /// How many other nodes hold what was written.
    Copies,
}

const fn server(command: ServerCommand) -> Parsed {
    Ok(Command::Server(command))
}

fn info(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let lower = |word: &[u8]| String::from_utf8_lossy(word).to_ascii_lowercase();
    server(ServerCommand::Info { sections: arguments.from(1).map(lower).collect() })
}

fn config_get(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let lower = |word: &[u8]| Bytes::from(word.to_ascii_lowercase());
    server(ServerCommand::GetSettings { patterns: arguments.from(2).map(lower).collect() })
}

fn config_set(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    if arguments.len() % 2 == 1 {
        return Err(ReplyError::Arity { command: "config|set" });
    }
    let change =
        |at| (Bytes::from(arguments.get(at).to_ascii_lowercase()), arguments.bytes(at + 1));
    let changes = (2..arguments.len()).step_by(2).map(change).collect();
    server(ServerCommand::ChangeSettings { changes })
}

/// WAIT never blocks, because acknowledged writes are already replicated.
fn wait(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    integer(arguments.get(1))?;
    match integer(arguments.get(2)) {
        Err(_) => Err(ReplyError::TimeoutNotAnInteger),
        Ok(..0) => Err(ReplyError::NegativeTimeout),
        Ok(_) => server(ServerCommand::Copies),
    }
}

/// HELP of the container that is the first word.
pub(crate) fn help(arguments: Arguments<'_>, clock: &dyn Now) -> Parsed {
    let container = table::find_at(arguments.get(0), clock.level());
    let container = container.ok_or_else(|| ReplyError::unknown_command(arguments))?;
    answer(|reply| {
        let (title, subcommands) = (container.name.to_ascii_uppercase(), container.subcommands());
        reply.array(1 + 2 * subcommands.len());
        reply.simple(&format!("{title} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
        for subcommand in subcommands {
            reply.simple(&subcommand.own_name().to_ascii_uppercase());
            reply.simple(&format!("    {}", subcommand.summary));
        }
    })
}

/// Executes a server command.
///
/// # Errors
/// If the command fails. Nothing is encoded in that case.
pub(crate) async fn execute(
    front: &Front,
    client: &Client,
    command: &ServerCommand,
    encoder: &mut Encoder,
) -> Result<(), ReplyError> {
    match command {
        ServerCommand::Acl(command) => {
            return Box::pin(acl::execute(&*front.node, command, encoder)).await;
        }
        ServerCommand::Time => encode_time(encoder, front.node.clock().now()),
        ServerCommand::Sentinel(query) => {
            return sentinel::execute(front, client, query, encoder).await;
        }
        ServerCommand::Info { sections } => {
            encoder.verbatim(&info::text(front, client, sections).await?);
        }
        ServerCommand::GetSettings { patterns } => {
            let mut settings = front.shared.settings.get(patterns);
            for (name, value) in &mut settings {
                match (*name, front.endpoint) {
                    (EVENTS, _) => *value = front.keyspace_events().to_string(),
                    ("cluster-enabled", Endpoint::Standalone) => *value = "no".to_owned(),
                    _ => {}
                }
            }
            encoder.map(settings.len());
            for (name, value) in settings {
                let value = slow_log::setting(&front.shared.activity.slow, name).unwrap_or(value);
                encoder.bulk(name.as_bytes());
                encoder.bulk(value.as_bytes());
            }
        }
        ServerCommand::ChangeSettings { changes } => {
            change_settings(front, changes).await?;
            encoder.ok();
        }
        ServerCommand::ResetStatistics => {
            front.metrics().reset();
            encoder.ok();
        }
        ServerCommand::SlowLog(command) => slow_log::execute(front, *command, encoder),
        ServerCommand::Latency(command) => latency::execute(front, *command, encoder),
        ServerCommand::MemoryStatistics => {
            info::encode_memory(&front.node.status().await?, encoder)
        }
        ServerCommand::Copies => encoder.count(copies(front)),
        ServerCommand::Cluster(query) => {
            return cluster::execute(front, client, query, encoder).await;
        }
    }
    Ok(())
}

/// Encodes the reply to TIME.
pub(crate) fn encode_time(encoder: &mut Encoder, now: Timestamp) {
    let micros = now.as_micros();
    let parts = [micros.div_euclid(1_000_000), micros.rem_euclid(1_000_000)];
    encoder.bulks(parts.iter().map(i64::to_string));
}

/// Changes settings. The keyspace notifications are a setting of the whole cluster.
async fn change_settings(front: &Front, changes: &[(Bytes, Bytes)]) -> Result<(), ReplyError> {
    let (of_cluster, of_node): (Vec<_>, Vec<_>) =
        changes.iter().cloned().partition(|(name, _)| name == EVENTS);
    let events = of_cluster.last().map(|(_, letters)| {
        let refused = |reason| ReplyError::SettingRefused { name: EVENTS.to_owned(), reason };
        if letters.contains(&b'm') {
            return Err(refused("key misses cause no notifications; omit 'm'"));
        }
        KeyspaceEvents::parse(letters)
            .ok_or_else(|| refused("Invalid event class character. Use 'Ag$lshzxeKEtmdn'."))
    });
    let events = events.transpose()?.filter(|events| *events != front.keyspace_events());
    front.shared.settings.change(&of_node)?;
    slow_log::change_settings(&front.shared.activity.slow, &of_node);
    if let Some(events) = events {
        in_time(front.databases().set_keyspace_events(events)).await?;
    }
    Ok(())
}

/// The minimum number of nodes other than the leader that have an acknowledged write, given that a
/// majority has it.
fn copies(front: &Front) -> usize {
    let placement = front.node.placement();
    let voters = placement.shards().map(|(shard, _)| {
        let replicas = placement.replicas(shard).iter();
        replicas.filter(|replica| replica.role == Role::Voter).count()
    });
    voters.min().unwrap_or(1) / 2
}
