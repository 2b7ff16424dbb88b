//! `upgrade`: shows the progress of a rolling upgrade, and finishes it.

use anyhow::Result;
use breccia_client::admin::{NodeVersion, UpgradeResponse};
use breccia_command::client::ServerArgs;
use breccia_command::exit::{Exit, Failure};
use breccia_command::output::{write_json, write_line};
use breccia_command::table_view::TableView;
use breccia_types::Level;
use clap::{Args, ValueEnum};

/// Arguments of `upgrade`.
#[derive(Debug, Args)]
pub(crate) struct UpgradeArgs {
    /// Pass `finish` to end an upgrade that --hold-upgrade has held. After that, older versions
    /// cannot join, and you cannot roll back
    step: Option<Step>,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Step {
    Finish,
}

/// Shows the progress of the upgrade, or finishes it.
pub(crate) async fn run(args: UpgradeArgs) -> Result<Exit> {
    let server = args.server.connect().await?;
    let status = match args.step {
        Some(Step::Finish) => server.ask(server.finish_upgrade()).await?,
        None => server.ask(server.upgrade()).await?,
    };
    if args.server.json {
        write_json(&status)?;
    } else {
        write_status(&status)?;
    }
    let old: Vec<_> = old_nodes(&status).iter().map(|node| node.peer.as_str()).collect();
    if args.step == Some(Step::Finish) && !old.is_empty() {
        let message = format!("the upgrade is not finished: first upgrade {}", old.join(", "));
        return Err(Failure::new(Exit::Fix, message).into());
    }
    Ok(Exit::Done)
}

fn write_status(status: &UpgradeResponse) -> Result<()> {
    let mut view = TableView::new(&["node", "version", "supports level", "can be stopped now"]);
    for node in &status.nodes {
        let known =
            node.level_known.map_or_else(|| "unknown".to_owned(), |known| known.to_string());
        let version = node.version.clone().unwrap_or_else(|| "unreachable".to_owned());
        view.row([node.peer.clone(), version, known, may_stop(node)]);
    }
    write_line(&view.to_string())?;
    write_line(&what_next(status))?;
    Ok(())
}

fn may_stop(node: &NodeVersion) -> String {
    match node.needed_by.as_slice() {
        [] => "yes".to_owned(),
        [shard] => format!("no: {shard} needs it"),
        [shard, others @ ..] => format!("no: {shard} and {} more need it", others.len()),
    }
}

/// A key that orders releases, since several can have the same feature level. `None` for a node that
/// is unreachable.
fn release(node: &NodeVersion) -> Option<(u32, Vec<u64>)> {
    let parts = node.version.as_deref().unwrap_or_default().split(['.', '-', '+']);
    Some((node.level_known?, parts.map_while(|part| part.parse().ok()).collect()))
}

/// The nodes that run an older release than another node, or are unreachable.
fn old_nodes(status: &UpgradeResponse) -> Vec<&NodeVersion> {
    let newest = status.nodes.iter().filter_map(release).max();
    status.nodes.iter().filter(|node| release(node) < newest).collect()
}

fn what_next(status: &UpgradeResponse) -> String {
    let level = status.level;
    if let Some(next) = status.next_level {
        let step = if next < Level::AUTOMATIC_UPGRADES.get().into() {
            "so run `breccia upgrade finish`, after which you cannot roll back"
        } else if status.nodes.iter().any(|node| node.holds_upgrade) {
            "but the upgrade is held: run `breccia upgrade finish` to enable it and SQL, after which \
             you cannot roll back"
        } else {
            "to which the cluster is about to rise"
        };
        return format!("feature level {level}; every node supports level {next}, {step}");
    }
    let old = old_nodes(status);
    // An unreachable node counts as old only if something else shows that an upgrade has begun.
    let has_begun = status.nodes.iter().any(|node| node.level_known > Some(level))
        || old.iter().any(|node| release(node).is_some());
    match old.iter().find(|node| node.needed_by.is_empty()).or(old.first()) {
        Some(next) if has_begun && next.version.is_none() => format!(
            "feature level {level}; {} does not respond: start it, or drain it and wait until it \
             is removed",
            next.peer
        ),
        Some(next) if has_begun => {
            let many = status.nodes.len();
            format!(
                "feature level {level}; {} of {many} nodes run the new version; upgrade next: {}",
                many - old.len(),
                next.peer
            )
        }
        _ => format!("feature level {level}, the highest that these versions support"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The advice for nodes a, b and c with these versions, which all support the cluster's level.
    fn advice(versions: [Option<&str>; 3]) -> String {
        let node = |(peer, version): (&str, Option<&str>)| NodeVersion {
            peer: peer.to_owned(),
            version: version.map(str::to_owned),
            level_known: version.map(|_| 11),
            ..NodeVersion::default()
        };
        let nodes = ["a", "b", "c"].into_iter().zip(versions).map(node).collect();
        what_next(&UpgradeResponse { level: 11, nodes, ..UpgradeResponse::default() })
    }

    #[test]
    fn an_upgrade_that_cannot_finish_by_itself_says_what_it_waits_for() {
        let node = |peer: &str, level_known: Option<u32>, holds_upgrade| NodeVersion {
            peer: peer.to_owned(),
            version: level_known.map(|_| "0.5.0".to_owned()),
            level_known,
            holds_upgrade,
            ..NodeVersion::default()
        };
        for (other, expected) in [
            (node("b", Some(27), false), "about to rise"),
            (node("b", Some(27), true), "run `breccia upgrade finish`"),
            (node("b", None, false), "b does not respond"),
            (node("b", Some(26), false), "so run `breccia upgrade finish`"),
        ] {
            let next_level = other.level_known;
            let nodes = vec![node("a", Some(27), false), other];
            let advice = what_next(&UpgradeResponse { level: 19, next_level, nodes });
            assert!(advice.contains(expected), "{advice}");
        }
    }

    #[test]
    fn an_upgrade_without_a_new_feature_level_names_the_next_node() {
        let (old, new) = (Some("0.9.0"), Some("0.10.0"));
        let next = "feature level 11; 1 of 3 nodes run the new version; upgrade next: b";
        assert_eq!(advice([new, old, old]), next);
        let done = "feature level 11, the highest that these versions support";
        assert_eq!(advice([new, new, new]), done);
        assert_eq!(advice([new, None, new]), done);
    }
}
