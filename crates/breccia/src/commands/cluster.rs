//! The commands that inspect the cluster: `status`, `nodes`, `shards` and `doctor`.

use std::time::Duration;

use anyhow::Result;
use breccia_client::Timestamp;
use breccia_client::admin::{NodeSummary, Severity, Shard};
use breccia_command::client::ServerArgs;
use breccia_command::exit::Exit;
use breccia_command::output::{write_json, write_line};
use breccia_command::table_view::TableView;
use breccia_command::units::{show_duration, show_instant, show_second, show_size};
use breccia_node::Weight;
use breccia_types::NodeId;
use serde::Serialize;

/// Explains the empty columns that a user without the permission sees.
const DETAILS_HIDDEN: &str = "versions, sizes and counters need the permission `observe`";

/// A shard as `--json` lists it.
#[derive(Serialize)]
struct Placed<'a> {
    epoch: u64,
    #[serde(flatten)]
    shard: &'a Shard,
}

/// A node as `nodes` lists it.
#[derive(Serialize)]
struct ListedNode {
    #[serde(flatten)]
    node: NodeSummary,
    release: Option<String>,
    weight: Option<u32>,
    stepped_down: bool,
}

/// Shows the status of a node.
pub(crate) async fn status(args: ServerArgs) -> Result<Exit> {
    let server = args.connect().await?;
    let status = server.ask(server.status()).await?;
    if args.json {
        // The command line renames one member of the REST response.
        write_line(&serde_json::to_string(&status)?.replacen(
            r#""started_at_micros":"#,
            r#""started_at":"#,
            1,
        ))?;
        return Ok(Exit::Done);
    }
    let disk: u64 = status.shards.iter().map(|shard| shard.disk_bytes).sum();
    let memory = status.memory.unwrap_or_default();
    let metrics = status.metrics.unwrap_or_default();
    let mut view = TableView::new(&["node", &short_id(&status.id)]);
    view.row(["version".to_owned(), status.version]);
    view.row(["ready".to_owned(), if status.ready { "yes" } else { "no" }.to_owned()]);
    if let Some(reason) = status.read_only {
        view.row(["read-only".to_owned(), reason]);
    }
    let started = show_instant(Timestamp::from_micros(status.started_at_micros));
    let uptime = show_duration(Duration::from_secs(status.uptime_seconds));
    view.row(["started".to_owned(), format!("{started}, {uptime} ago")]);
    view.row(["data".to_owned(), status.data_dir.unwrap_or_else(|| "in memory only".to_owned())]);
    view.row(["fsync".to_owned(), status.fsync]);
    view.row(["tables".to_owned(), status.tables.to_string()]);
    view.row(["shards".to_owned(), status.shards.len().to_string()]);
    view.row(["on disk".to_owned(), show_size(disk)]);
    view.row([
        "memory".to_owned(),
        format!(
            "{} cache and {} write buffers of {}",
            show_size(memory.cache_bytes),
            show_size(memory.write_buffer_bytes),
            show_size(memory.budget_bytes)
        ),
    ]);
    view.row([
        "written".to_owned(),
        format!(
            "{} commands in {} entries and {} fsyncs since startup",
            metrics.commands, metrics.entries, metrics.fsyncs
        ),
    ]);
    write_line(&view.to_string())?;
    Ok(Exit::Done)
}

/// Lists the nodes.
pub(crate) async fn nodes(args: ServerArgs) -> Result<Exit> {
    let server = args.connect().await?;
    let (nodes, details) = tokio::try_join!(
        server.ask(server.nodes()),
        server.ask_if_permitted(server.node_details())
    )?;
    let nodes = nodes.nodes.into_iter().map(|node| {
        let detail = details.nodes.iter().find(|it| it.id == node.id).cloned().unwrap_or_default();
        let (release, weight, stepped_down) = (detail.release, detail.weight, detail.stepped_down);
        ListedNode { node, release, weight, stepped_down }
    });
    let nodes: Vec<_> = nodes.collect();
    if args.json {
        write_json(&nodes)?;
        return Ok(Exit::Done);
    }
    let has_weights = nodes.iter().any(|it| it.weight.is_some());
    let has_zones = nodes.iter().any(|it| !it.node.zone.is_empty());
    let mut headings = vec!["node", "http", "resp", "peer", "version", "ready"];
    headings.extend(["up", "shards", "leads", "on disk", "release"]);
    headings.extend(has_weights.then_some("weight"));
    headings.extend(has_zones.then_some("zone"));
    let mut view = TableView::new(&headings);
    let is_hidden = nodes.iter().all(|it| it.node.version.is_empty());
    for ListedNode { node, release, weight, stepped_down } in nodes {
        let is_silent = node.unreachable.is_some();
        let silent = node.silent_seconds.map(Duration::from_secs).map(show_duration);
        let silent = silent.map_or_else(String::new, |silent| format!(" for {silent}"));
        let ready = match (node.ready, node.read_only, node.unreachable) {
            (true, _, _) if node.leaving => "yes, draining".to_owned(),
            (true, _, _) => "yes".to_owned(),
            (false, _, Some(reason)) => format!("unreachable{silent}: {reason}"),
            (false, Some(reason), None) => format!("no: {reason}"),
            (false, None, None) => "no".to_owned(),
        };
        let ready = if stepped_down { format!("{ready}, stepped down") } else { ready };
        let ready = match node.maintenance_until_micros {
            Some(until) => format!("{ready}, in maintenance until {}", show_second(until)),
            None => ready,
        };
        let weight = has_weights.then(|| weight.unwrap_or(Weight::default().get()).to_string());
        // Only the node itself can report these values.
        let own = match is_silent || is_hidden {
            true => Default::default(),
            false => [
                show_duration(Duration::from_secs(node.uptime_seconds)),
                node.shards.to_string(),
                node.leaders.to_string(),
                show_size(node.disk_bytes),
                release.unwrap_or_default(),
            ],
        };
        let known = [short_id(&node.id), node.address, node.resp, node.peer, node.version, ready];
        view.row(known.into_iter().chain(own).chain(weight).chain(has_zones.then_some(node.zone)));
    }
    write_line(&view.to_string())?;
    if is_hidden {
        eprintln!("{DETAILS_HIDDEN}");
    }
    Ok(Exit::Done)
}

/// Lists the shards.
pub(crate) async fn shards(args: ServerArgs) -> Result<Exit> {
    let server = args.connect().await?;
    let reply = server.ask(server.shards()).await?;
    if args.json {
        let shards = reply.shards.iter().map(|shard| Placed { epoch: reply.epoch, shard });
        write_json(&shards.collect::<Vec<_>>())?;
        return Ok(Exit::Done);
    }
    let headings =
        ["shard", "slots", "leader", "others", "applied", "rows ~", "on disk", "waiting", "state"];
    let mut view = TableView::new(&headings);
    let is_hidden = reply.shards.iter().all(|shard| shard.applied == 0 && shard.term == 0);
    let detail = |text: String| if is_hidden { String::new() } else { text };
    for shard in reply.shards {
        let slots = match shard.name.as_str() {
            "meta" => "none".to_owned(),
            _ => format!("{}-{}", shard.slot_first, shard.slot_last),
        };
        let leader = match shard.leader.as_str() {
            "" => "none".to_owned(),
            id => short_id(id),
        };
        view.row([
            shard.name.clone(),
            slots,
            leader,
            others(&shard),
            detail(shard.applied.to_string()),
            detail(shard.rows_estimate.to_string()),
            detail(show_size(shard.disk_bytes)),
            detail(shard.waiting.to_string()),
            state(&shard),
        ]);
    }
    write_line(&view.to_string())?;
    write_line(&format!("placement epoch {}", reply.epoch))?;
    if is_hidden {
        eprintln!("{DETAILS_HIDDEN}");
    }
    Ok(Exit::Done)
}

/// The replicas other than the leader, and how far behind they are.
fn others(shard: &Shard) -> String {
    let others = shard.replicas.iter().filter(|replica| replica.node != shard.leader);
    let shown = others.map(|replica| {
        let role = match replica.role.as_str() {
            "" => "unreachable",
            "follower" => "",
            role => role,
        };
        let lag = match replica.lag {
            Some(0) => String::new(),
            Some(lag) => format!("-{lag}"),
            None => String::new(),
        };
        let words = [short_id(&replica.node), role.to_owned(), lag];
        words.into_iter().filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ")
    });
    shown.collect::<Vec<_>>().join(", ")
}

fn state(shard: &Shard) -> String {
    let troubled = shard.replicas.iter().find_map(|replica| replica.trouble.as_ref());
    match (shard.leader.is_empty(), troubled) {
        (true, None) => "no leader".to_owned(),
        (true, Some(reason)) => format!("no leader: {reason}"),
        (false, Some(reason)) if reason.starts_with(breccia_node::DAMAGE_PREFIX) => reason.clone(),
        (false, Some(reason)) => format!("out of service: {reason}"),
        (false, None) if shard.replicas.iter().any(|replica| replica.role.is_empty()) => {
            "a replica is unreachable".to_owned()
        }
        (false, None) if shard.trimming => "trimming".to_owned(),
        (false, None) => "ok".to_owned(),
    }
}

/// Checks the cluster for problems. Returns [`Exit::Operator`] if something is out of service.
pub(crate) async fn doctor(args: ServerArgs) -> Result<Exit> {
    let server = args.connect().await?;
    let findings = server.ask(server.doctor()).await?.findings;
    let critical = findings.iter().any(|finding| finding.severity() == Severity::Critical);
    if args.json {
        write_json(&findings)?;
    } else if findings.is_empty() {
        write_line("no problems found")?;
    } else {
        let mut view = TableView::new(&["severity", "subject", "finding", "what to do"]);
        for finding in findings {
            let severity = finding.severity().name().to_owned();
            view.row([severity, finding.subject, finding.message, finding.what_to_do]);
        }
        write_line(&view.to_string())?;
    }
    Ok(if critical { Exit::Operator } else { Exit::Done })
}

/// The short form of a node ID, as it appears in errors and logs.
fn short_id(id: &str) -> String {
    u128::from_str_radix(id.trim_start_matches('0'), 16)
        .ok()
        .and_then(|id| u64::try_from(id).ok())
        .map_or_else(|| id.to_owned(), |id| NodeId::new(id).to_string())
}
