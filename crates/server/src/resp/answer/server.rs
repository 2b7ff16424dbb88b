//! Questions about the server, and changes of its settings.

use breccia_ring::Role;

use super::super::clients::Client;
use super::super::front::Front;
use super::{acl, cluster, info};
use breccia_redis::encoder::Encoder;
use breccia_redis::error::ReplyError;
use breccia_redis::server::ServerCommand;

/// Answers.
///
/// # Errors
/// Why it cannot be answered. Nothing is encoded then.
pub(crate) async fn answer(
    front: &Front,
    client: &Client,
    command: &ServerCommand,
    encoder: &mut Encoder,
) -> Result<(), ReplyError> {
    match command {
        ServerCommand::Acl(command) => {
            return Box::pin(acl::answer(&front.node, command, encoder)).await;
        }
        ServerCommand::Time => {
            let micros = front.node.clock().now().as_micros();
            encoder.array(2);
            encoder.bulk(micros.div_euclid(1_000_000).to_string().as_bytes());
            encoder.bulk(micros.rem_euclid(1_000_000).to_string().as_bytes());
        }
        ServerCommand::Info { sections } => {
            encoder.verbatim(&info::text(front, client, sections).await?);
        }
        ServerCommand::GetSettings { patterns } => {
            let settings = front.settings.get(patterns);
            encoder.map(settings.len());
            for (name, value) in settings {
                encoder.bulk(name.as_bytes());
                encoder.bulk(value.as_bytes());
            }
        }
        ServerCommand::ChangeSettings { changes } => {
            front.settings.change(changes)?;
            encoder.ok();
        }
        ServerCommand::ResetStatistics => {
            front.metrics.reset();
            encoder.ok();
        }
        ServerCommand::Copies => encoder.count(copies(front)),
        ServerCommand::Cluster(query) => {
            return cluster::encode(encoder, front, client, query).await;
        }
    }
    Ok(())
}

/// How many nodes beside the leader hold a write, at least, when it is acknowledged: a majority has it.
fn copies(front: &Front) -> usize {
    let placement = front.node.placement();
    let voters = placement.shards().map(|(shard, _)| {
        let replicas = placement.replicas(shard).iter();
        replicas.filter(|replica| replica.role == Role::Voter).count()
    });
    voters.min().unwrap_or(1) / 2
}
