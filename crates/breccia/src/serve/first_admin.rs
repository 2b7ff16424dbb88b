//! What makes a node safe that other machines can reach, without anybody's help: users must sign in, and there is one.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use breccia_node::{JoinError, Node};
use breccia_types::{AccessMode, Grant, RequestError, Right, User};
use tempfile::NamedTempFile;

const NAME: &str = "admin";
/// Holds the token of the first admin, in the data directory.
const FILE: &str = "admin.token";
/// How long a node that was open may take to make its CA.
const CA_WITHIN: Duration = Duration::from_secs(10);

/// Has users sign in from now on. If no admin could, makes one, whose token only the owner of the data directory can
/// read. To be called before anybody is served.
///
/// # Errors
/// If the cluster cannot agree on it, or the token cannot be kept.
pub(crate) async fn require_users(node: &Node, data: &Path) -> Result<()> {
    let secured = async {
        // What was agreed on before needs no majority, which may only start after this node.
        if node.access_mode() == AccessMode::Required {
            return Ok(());
        }
        let users = node.users().await?;
        if node.access_mode() == AccessMode::Required {
            return Ok(());
        }
        // One node must not lock out the clients of all others.
        if node.members().len() > 1 {
            return Err(JoinError::OpenCluster.into());
        }
        // The first one is made anew, in case its token was never kept.
        if !users.iter().any(|user| user.is_admin() && user.name != NAME) {
            let token = make_admin(node, users.iter().find(|user| user.name == NAME)).await?;
            let path = data.join(FILE);
            keep(&token, &path).with_context(|| format!("cannot write {}", path.display()))?;
            tracing::warn!(path = %path.display(), "made the user admin, whose token is in this file");
        }
        node.set_access_mode(AccessMode::Required).await?;
        let began = Instant::now();
        while node.cluster_keys().is_none() && began.elapsed() < CA_WITHIN {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        tracing::warn!(path = %data.join("ca.pem").display(), "clients are to trust the CA in this file");
        anyhow::Ok(())
    };
    secured.await.context(
        "other machines can reach this node, and users cannot be made to sign in; in a private \
         network --allow-remote does without",
    )
}

async fn make_admin(
    node: &Node,
    known: Option<&std::sync::Arc<User>>,
) -> Result<String, RequestError> {
    // Whoever had this name with fewer rights must not become an admin by their old token.
    let is_admin = known.is_some_and(|known| known.has(Right::Admin) && !known.is_disabled);
    if !is_admin {
        if known.is_some() {
            node.remove_user(NAME).await?;
        }
        node.create_user(NAME).await?;
    }
    node.set_grant(NAME, Grant::everywhere(Right::Admin), true).await?;
    Ok(node.create_token(NAME, None).await?.secret)
}

/// Writes a file that only its owner can read, whole or not at all.
fn keep(token: &str, path: &Path) -> Result<()> {
    let folder = path.parent().context("it has a folder")?;
    let mut file = NamedTempFile::new_in(folder)?;
    writeln!(file, "{token}")?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    fs::File::open(folder)?.sync_all()?;
    Ok(())
}
