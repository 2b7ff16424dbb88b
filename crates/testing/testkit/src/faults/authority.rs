//! TLS between the nodes, with a CA that is rotated continuously.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use breccia_api::v1::access_client::AccessClient;
use breccia_api::v1::{CreateJoinTokenRequest, RotateAuthorityRequest, SecureRequest};
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tonic::transport::{Channel, Endpoint};

use super::{Address, OVERVIEW_DEADLINE, POLL_EVERY};

const ASKED_EVERY: Duration = Duration::from_secs(1);

/// Begins a rotation as soon as the one before has ended, until it is dropped.
pub(super) struct Rotating {
    begun: Arc<AtomicUsize>,
    task: JoinHandle<()>,
    turn: Arc<Mutex<()>>,
}

impl Rotating {
    pub(super) fn start(nodes: Arc<[Address]>) -> Self {
        let begun = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&begun);
        let turn = Arc::new(Mutex::new(()));
        let shared = Arc::clone(&turn);
        let task = tokio::spawn(async move {
            for node in nodes.iter().cycle() {
                let _turn = shared.lock().await;
                if let Ok(mut client) = connect(node).await
                    && client.rotate_authority(RotateAuthorityRequest {}).await.is_ok()
                {
                    count.fetch_add(1, Ordering::Relaxed);
                }
                sleep(ASKED_EVERY).await;
            }
        });
        Self { begun, task, turn }
    }

    /// Begins no other until this is dropped.
    pub(super) async fn hold(&self) -> OwnedMutexGuard<()> {
        Arc::clone(&self.turn).lock_owned().await
    }

    /// How many have ended for certain: another has begun since.
    pub(super) fn ended(&self) -> usize {
        self.begun.load(Ordering::Relaxed).saturating_sub(1)
    }

    /// Waits for one more to end, and tells how many have.
    pub(super) async fn one_more(&self, within: Duration) -> Result<usize> {
        let before = self.ended();
        let waiting = async {
            while self.ended() == before {
                sleep(POLL_EVERY).await;
            }
        };
        timeout(within, waiting).await.context("the CA rotation did not finish in time")?;
        Ok(self.ended())
    }
}

impl Drop for Rotating {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Has the cluster make a CA. Clients need not sign in.
pub(super) async fn secure(node: &Address) -> Result<()> {
    connect(node).await?.secure(SecureRequest { access: "mixed".to_owned() }).await?;
    Ok(())
}

/// A join token from the first node that gives one.
pub(super) async fn join_token(nodes: &[Address], within: Duration) -> Result<String> {
    let asking = async {
        for node in nodes.iter().cycle() {
            let request = CreateJoinTokenRequest { lasts_seconds: 3_600 };
            if let Ok(mut client) = connect(node).await
                && let Ok(made) = client.create_join_token(request).await
            {
                return Some(made.into_inner().token);
            }
            sleep(POLL_EVERY).await;
        }
        None
    };
    timeout(within, asking).await.ok().flatten().context("no node issued a join token")
}

async fn connect(node: &Address) -> Result<AccessClient<Channel>> {
    let endpoint = Endpoint::from_shared(format!("http://{}", node.http))?;
    let endpoint = endpoint.connect_timeout(OVERVIEW_DEADLINE).timeout(5 * OVERVIEW_DEADLINE);
    Ok(AccessClient::new(endpoint.connect().await?))
}
