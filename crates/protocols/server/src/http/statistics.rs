//! Statistics of tables and requests, as the messages that gRPC sends and REST writes as JSON.

use std::cmp::Reverse;

use breccia_activity::SLOW_REQUESTS_MAX;
use breccia_api::v1;
use breccia_node::inspect::{Missing, RangeStats, SlowEntry, SlowRequest, Stage, TableStats};
use breccia_types::{RequestError, Right};

use super::app::App;
use super::maintenance::parse_shard;

/// The length of a list if the request gives none.
const LIMIT_DEFAULT: u32 = 100;

const STAGES: [(Stage, &str); 8] = [
    (Stage::Queue, "queue"),
    (Stage::Fsync, "fsync"),
    (Stage::Replication, "replication"),
    (Stage::Apply, "apply"),
    (Stage::Read, "read"),
    (Stage::Service, "service"),
    (Stage::Forward, "forward"),
    (Stage::Retry, "retry"),
];

pub(super) async fn stats(
    app: &App,
    request: v1::StatsRequest,
) -> Result<v1::StatsResponse, RequestError> {
    let stats = app.node.statistics().table_stats(request.table.as_deref(), request.exact).await?;
    let tables = stats.items.into_iter().map(table_stats).collect();
    Ok(v1::StatsResponse { tables, missing: missing(stats.missing) })
}

pub(super) async fn compact(
    app: &App,
    request: v1::CompactRequest,
) -> Result<v1::CompactResponse, RequestError> {
    let shard = request.shard.as_deref().map(parse_shard).transpose()?;
    let compacted =
        app.node.statistics().compact_table(&request.table, &request.prefix, shard).await?;
    let replicas = compacted.items.into_iter().map(|replica| v1::CompactedReplica {
        shard: replica.shard.to_string(),
        node: replica.node,
        before_bytes: replica.before_bytes,
        after_bytes: replica.after_bytes,
    });
    Ok(v1::CompactResponse { replicas: replicas.collect(), missing: missing(compacted.missing) })
}

pub(super) async fn slow(
    app: &App,
    request: v1::SlowRequestsRequest,
) -> Result<v1::SlowRequestsResponse, RequestError> {
    let slow = app.node.statistics().slow_requests(limit(request.limit)?).await?;
    let threshold = app.node.activity().slow.threshold();
    let caller = app.node.access().signed_in();
    app.node.access().check_signed_in()?;
    let mut requests = Vec::from_iter(slow.items.into_iter().map(slow_request));
    // A statement names tables that the caller may be unable to see.
    if let Some(caller) = caller.filter(|caller| !caller.has(Right::Admin)) {
        let others = requests.iter_mut().filter(|it| it.user.as_ref() != Some(&caller.name));
        others.for_each(|request| request.statement = None);
    }
    Ok(v1::SlowRequestsResponse {
        requests,
        missing: missing(slow.missing),
        threshold_micros: threshold.and_then(|it| u64::try_from(it.as_micros()).ok()),
    })
}

pub(super) async fn busy(
    app: &App,
    request: v1::BusyKeysRequest,
) -> Result<v1::BusyKeysResponse, RequestError> {
    let busy = app.node.statistics().busy_keys(request.table, limit(request.limit)?).await?;
    let keys = busy.items.into_iter().map(|busy| v1::BusyKey {
        table: busy.table,
        key: busy.key.into(),
        reads: busy.reads,
        writes: busy.writes,
    });
    Ok(v1::BusyKeysResponse { keys: keys.collect(), missing: missing(busy.missing) })
}

/// Checks the requested length of a list.
pub(super) fn limit(given: Option<u32>) -> Result<usize, RequestError> {
    let limit = usize::try_from(given.unwrap_or(LIMIT_DEFAULT)).ok();
    limit.filter(|limit| (1..=SLOW_REQUESTS_MAX).contains(limit)).ok_or_else(|| {
        let reason = format!("it must be from 1 to {SLOW_REQUESTS_MAX}");
        RequestError::InvalidArgument { argument: "limit", reason }
    })
}

pub(super) fn missing(parts: Vec<Missing>) -> Vec<v1::MissingPart> {
    parts.into_iter().map(|it| v1::MissingPart { part: it.part, reason: it.reason }).collect()
}

fn table_stats(stats: TableStats) -> v1::TableStats {
    let shards = stats.shards.iter().map(|(shard, stats)| v1::ShardContents {
        shard: shard.to_string(),
        contents: Some(contents(stats)),
    });
    let large = |(bytes, key): (u64, Vec<u8>)| v1::LargeKey { key: key.into(), bytes };
    v1::TableStats {
        name: stats.table.name.clone(),
        kind: stats.table.options.kind.to_string(),
        total: Some(contents(&stats.total)),
        shards: shards.collect(),
        largest: stats.total.largest.into_iter().map(large).collect(),
    }
}

const fn contents(stats: &RangeStats) -> v1::Contents {
    v1::Contents {
        rows: stats.rows,
        bytes: stats.bytes,
        disk_bytes: stats.disk_bytes,
        expired_bytes: stats.expired_bytes,
        old_version_bytes: stats.old_version_bytes,
        deletions: stats.deletions,
        estimated: stats.is_estimate,
    }
}

fn slow_request(entry: SlowEntry) -> v1::SlowRequest {
    let SlowRequest { began_at_micros, micros, source, subject, stages, .. } = entry.request;
    let named = STAGES.into_iter().map(|(stage, name)| (name, stages.micros(stage)));
    let mut times: Vec<_> = named
        .chain([("lock", stages.lock_micros()), ("other", micros.saturating_sub(stages.total()))])
        .filter(|(_, micros)| *micros > 0)
        .map(|(name, micros)| v1::StageTime { stage: name.to_owned(), micros })
        .collect();
    times.sort_by_key(|time| Reverse(time.micros));
    let (table, key) = subject.map(|subject| (subject.table, subject.key)).unzip();
    v1::SlowRequest {
        began_at_micros,
        micros,
        node: entry.node,
        protocol: source.protocol,
        operation: source.operation,
        commands: u32::try_from(source.commands).unwrap_or(u32::MAX),
        table,
        key: key.flatten().map(Into::into),
        client: source.client,
        stages: times,
        user: source.user,
        statement: source.statement,
    }
}
