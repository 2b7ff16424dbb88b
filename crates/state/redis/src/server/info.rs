//! INFO, which reports the node's status and statistics.

use std::fmt::Write;
use std::time::Duration;

use breccia_resources::descriptors::connections_max;
use breccia_resources::usage::ProcessUsage;
use breccia_types::RequestError;
use breccia_types::limits::CONNECTIONS_MAX;
use breccia_types::redis::Database;
use futures::future::join_all;

use crate::connection::clients::Client;
use crate::encoder::Encoder;
use crate::front::{Endpoint, Front, KeysOf, Status};
use crate::messages::subscriptions::Topic;

/// The version of Redis whose behaviour this front end has. Clients decide by it what they
/// may send.
pub(crate) const REDIS_VERSION: &str = "7.0.15";

/// The sections that INFO shows if none is asked for.
const DEFAULT: [&str; 9] = [
    "server",
    "clients",
    "memory",
    "persistence",
    "stats",
    "replication",
    "cpu",
    "cluster",
    "keyspace",
];
/// Those that it shows only when asked for, or for `all`.
const MORE: [&str; 2] = ["commandstats", "errorstats"];

/// The sections asked for; the usual ones if none is.
///
/// # Errors
/// If the node's status cannot be had.
pub(crate) async fn text(
    front: &Front,
    client: &Client,
    asked: &[String],
) -> Result<String, RequestError> {
    let status = front.node.status().await?;
    let is_asked = |word: &str| asked.iter().any(|asked| asked == word);
    let everything = is_asked("all") || is_asked("everything");
    let usual = asked.is_empty() || is_asked("default") || everything;
    let chosen = DEFAULT
        .into_iter()
        .filter(|section| usual || is_asked(section))
        .chain(MORE.into_iter().filter(|section| everything || is_asked(section)));
    let chosen: Vec<_> = chosen.collect();
    let mut sections = Vec::new();
    for name in chosen {
        sections.push(match name {
            "keyspace" => keyspace(front, front.counted_for(client)).await,
            "commandstats" => commandstats(front),
            _ => section(name, front, client, &status),
        });
    }
    Ok(sections.join("\r\n"))
}

fn section(name: &str, front: &Front, client: &Client, status: &Status) -> String {
    let (title, fields) = match name {
        "server" => ("Server", server(front, client, status)),
        "clients" => ("Clients", clients(front)),
        "memory" => ("Memory", memory(status)),
        "persistence" => ("Persistence", persistence(front, status)),
        "stats" => ("Stats", stats(front)),
        "replication" => ("Replication", replication()),
        "cpu" => ("CPU", cpu()),
        "cluster" => (
            "Cluster",
            vec![("cluster_enabled", u8::from(client.is_in_cluster_mode()).to_string())],
        ),
        _ => ("Errorstats", Vec::new()),
    };
    let mut text = format!("# {title}\r\n");
    for (name, value) in fields {
        // Writing to memory does not fail.
        let _ = write!(text, "{name}:{value}\r\n");
    }
    text
}

type Fields = Vec<(&'static str, String)>;

fn server(front: &Front, client: &Client, status: &Status) -> Fields {
    vec![
        ("redis_version", REDIS_VERSION.to_owned()),
        ("redis_mode", client.mode().to_owned()),
        ("breccia_version", status.version.clone()),
        ("os", std::env::consts::OS.to_owned()),
        ("arch_bits", usize::BITS.to_string()),
        ("process_id", std::process::id().to_string()),
        ("run_id", status.id.clone()),
        ("tcp_port", client.local_address.port().to_string()),
        ("server_time_usec", front.node.clock().now().as_micros().to_string()),
        ("uptime_in_seconds", status.uptime_seconds.to_string()),
        ("uptime_in_days", (status.uptime_seconds / 86_400).to_string()),
    ]
}

fn clients(front: &Front) -> Fields {
    vec![
        ("connected_clients", front.shared.hub.clients.count().to_string()),
        ("cluster_connections", "0".to_owned()),
        ("maxclients", connections_max(CONNECTIONS_MAX).to_string()),
        ("blocked_clients", front.shared.hub.waiters.count().to_string()),
    ]
}

fn memory(status: &Status) -> Fields {
    let resident_bytes = ProcessUsage::own_resident_bytes().unwrap_or_default();
    vec![
        ("used_memory", status.cache_bytes.to_string()),
        ("used_memory_rss", resident_bytes.to_string()),
        ("breccia_memory_budget", status.budget_bytes.to_string()),
        ("breccia_cache_bytes", status.cache_bytes.to_string()),
        ("breccia_write_buffer_bytes", status.write_buffer_bytes.to_string()),
        ("maxmemory", "0".to_owned()),
        ("maxmemory_policy", "noeviction".to_owned()),
    ]
}

/// Encodes the reply to MEMORY STATS. As in Redis, `total.allocated` equals `used_memory` in INFO.
pub(super) fn encode_memory(status: &Status, encoder: &mut Encoder) {
    let fields = [
        ("total.allocated", status.cache_bytes),
        ("breccia.memory-budget", status.budget_bytes as u64),
        ("breccia.cache.bytes", status.cache_bytes),
        ("breccia.write-buffer.bytes", status.write_buffer_bytes),
        ("breccia.disk.bytes", status.disk_bytes),
    ];
    encoder.map(fields.len());
    for (name, bytes) in fields {
        encoder.bulk(name.as_bytes());
        encoder.integer(i64::try_from(bytes).unwrap_or(i64::MAX));
    }
}

fn persistence(front: &Front, status: &Status) -> Fields {
    vec![
        ("loading", "0".to_owned()),
        ("rdb_bgsave_in_progress", "0".to_owned()),
        ("aof_enabled", "1".to_owned()),
        ("aof_rewrite_in_progress", "0".to_owned()),
        ("breccia_fsync", front.shared.options.fsync.clone()),
        ("breccia_disk_bytes", status.disk_bytes.to_string()),
        ("breccia_read_only", u8::from(status.is_read_only).to_string()),
    ]
}

fn stats(front: &Front) -> Fields {
    let (metrics, subscriptions) = (front.metrics(), &front.shared.hub.subscriptions);
    vec![
        ("total_connections_received", metrics.connections().to_string()),
        ("total_commands_processed", metrics.commands_total().to_string()),
        ("total_net_input_bytes", metrics.bytes_in().to_string()),
        ("total_net_output_bytes", metrics.bytes_out().to_string()),
        ("rejected_connections", metrics.refused().to_string()),
        ("total_error_replies", metrics.errors().to_string()),
        ("evicted_keys", "0".to_owned()),
        ("keyspace_hits", metrics.lookups().hits.to_string()),
        ("keyspace_misses", metrics.lookups().misses.to_string()),
        ("pubsub_channels", subscriptions.name_count(Topic::Channel).to_string()),
        ("pubsub_patterns", subscriptions.name_count(Topic::Pattern).to_string()),
        ("pubsubshard_channels", subscriptions.name_count(Topic::ShardChannel).to_string()),
    ]
}

fn replication() -> Fields {
    vec![("role", "master".to_owned()), ("connected_slaves", "0".to_owned())]
}

fn cpu() -> Fields {
    let Some((user, kernel)) = ProcessUsage::own_processor_times() else { return Vec::new() };
    let seconds = |time: Duration| format!("{:.6}", time.as_secs_f64());
    vec![("used_cpu_sys", seconds(kernel)), ("used_cpu_user", seconds(user))]
}

/// Describes the endpoint's databases that have keys.
async fn keyspace(front: &Front, of: KeysOf) -> String {
    let of = if front.endpoint == Endpoint::Cluster { of } else { KeysOf::Cluster };
    let line = async |database: Database| {
        if of == KeysOf::Node && database.slot().is_some_and(|it| !front.node.serves(it, false)) {
            return None;
        }
        let databases = front.databases();
        let node = databases.is_known(database).then(|| databases.peek(database))?;
        // The counts cover all keys, so only clients that may read all keys see them.
        let node = Some(node).filter(|node| node.may_read_all())?;
        let (keys, expiring) = front.shared.key_counts.of(database, of, node).await?;
        // The two counts can be of different ages.
        let expires = expiring.keys.min(keys);
        let average = expiring.ttl_sum_ms.checked_div(expiring.keys).unwrap_or_default();
        let number = database.number();
        (keys > 0)
            .then(|| format!("db{number}:keys={keys},expires={expires},avg_ttl={average}\r\n"))
    };
    let lines = join_all(Database::all().map(|it| line(front.endpoint.resolve(it)))).await;
    format!("# Keyspace\r\n{}", lines.into_iter().flatten().collect::<String>())
}

fn commandstats(front: &Front) -> String {
    let mut text = "# Commandstats\r\n".to_owned();
    for (name, calls, took) in front.metrics().times() {
        let micros = took.as_micros();
        // Hundredths, as calls may be shorter than a microsecond.
        let each = took.as_nanos() / 10 / u128::from(calls);
        let (whole, part) = (each / 100, each % 100);
        let _ = write!(
            text,
            "cmdstat_{name}:calls={calls},usec={micros},usec_per_call={whole}.{part:02}\r\n"
        );
    }
    text
}
