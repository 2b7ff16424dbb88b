//! Automatically secures a node that other machines can reach: creates the first administrator and
//! requires authentication.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use breccia_node::{JoinError, Node};
use breccia_resources::atomic_file::{self, Readers};
use breccia_types::{AccessMode, Grant, RequestError, Right, User};

const NAME: &str = "admin";
/// The file in the data directory that holds the token of the first administrator.
const FILE: &str = "admin.token";
/// How long to wait for a previously open cluster to create its CA.
const CA_WITHIN: Duration = Duration::from_secs(10);

/// Requires authentication from now on. If there is no other administrator, creates one, whose
/// token only the owner of the data directory can read. Must be called before the node serves
/// requests.
///
/// # Errors
/// If the cluster cannot commit the change, or the token cannot be saved.
pub(crate) async fn require_users(node: &Node, data: &Path) -> Result<()> {
    let secured = async {
        // A mode that is already committed needs no majority. The other nodes may start after this
        // one.
        if node.access().access_mode() == AccessMode::Required {
            return Ok(());
        }
        let users = node.access().users().await?;
        if node.access().access_mode() == AccessMode::Required {
            return Ok(());
        }
        // One node must not lock out the clients of all others.
        if node.members().len() > 1 {
            return Err(JoinError::OpenCluster.into());
        }
        // Create the first administrator again, in case its token was never saved.
        if !users.iter().any(|user| user.is_admin() && user.name != NAME) {
            let token = make_admin(node, users.iter().find(|user| user.name == NAME)).await?;
            let path = data.join(FILE);
            keep(&token, &path).with_context(|| format!("cannot write {}", path.display()))?;
            tracing::warn!(
                path = %path.display(),
                "created the user admin; its token is in this file"
            );
        }
        node.access().set_access_mode(AccessMode::Required).await?;
        let began = Instant::now();
        while node.access().cluster_keys().is_none() && began.elapsed() < CA_WITHIN {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        tracing::warn!(
            path = %data.join("ca.pem").display(),
            "clients must trust the CA in this file"
        );
        anyhow::Ok(())
    };
    secured.await.context(
        "cannot require authentication, although other machines can reach this node (in a private \
         network, use --allow-remote to run without it)",
    )
}

/// Saves a new token for the user `admin` of a cluster that was just restored, because the original
/// token file may have been lost with its node. Users and their permissions are never changed.
///
/// # Errors
/// If the token cannot be created or saved.
pub(crate) async fn save_restored_admin(node: &Node, data: &Path) -> Result<()> {
    let path = data.join(FILE);
    if node.access().access_mode() != AccessMode::Required || path.exists() {
        return Ok(());
    }
    if node.access().users().await?.iter().any(|user| user.name == NAME && user.is_admin()) {
        let token = node.access().create_token(NAME, None).await?.secret;
        keep(&token, &path).with_context(|| format!("cannot write {}", path.display()))?;
        tracing::warn!(path = %path.display(), "a new token of the user admin is in this file");
    }
    Ok(())
}

async fn make_admin(
    node: &Node,
    known: Option<&std::sync::Arc<User>>,
) -> Result<String, RequestError> {
    // An existing user with this name and fewer permissions must not become an administrator
    // through an old token.
    let is_admin = known.is_some_and(|known| known.has(Right::Admin) && !known.is_disabled);
    if !is_admin {
        if known.is_some() {
            node.access().remove_user(NAME).await?;
        }
        node.access().create_user(NAME).await?;
    }
    node.access().set_grant(NAME, Grant::everywhere(Right::Admin), true).await?;
    Ok(node.access().create_token(NAME, None).await?.secret)
}

/// Atomically writes a file that only its owner can read.
fn keep(token: &str, path: &Path) -> Result<()> {
    Ok(atomic_file::write(path, format!("{token}\n").as_bytes(), Readers::Owner)?)
}
