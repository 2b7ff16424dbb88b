//! Signs PostgreSQL clients in, and lets other nodes list and interrupt them.

use std::sync::Arc;
use std::time::Duration;

use breccia_node::{Credentials, Identity, LocalConnections, Node};
use breccia_postgres::{Backend, CancelKey, Database, Derivation, Front, Login, Proved};
use breccia_postgres_values::{Error, Result, SqlState};
use breccia_sql::Sql;
use breccia_types::connection::{Connection, Signal, names_node};
use breccia_types::{AccessMode, RequestError};
use futures::future::BoxFuture;
use tokio::time::timeout;

use super::catalogs::Catalogs;
use super::database::NodeDatabase;
use super::scram;
use super::temporary::Temporaries;

/// How long a sign-in waits for the list of users.
const USERS_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct NodeBackend {
    /// A handle with full access, which is never passed to a connection.
    node: Node,
    sql: Sql,
    catalogs: Arc<Catalogs>,
    pub(super) temporaries: Arc<Temporaries>,
    connections_max: usize,
}

impl NodeBackend {
    pub(super) fn new(node: Node, sql: Sql, connections_max: usize) -> Self {
        let catalogs = Arc::new(Catalogs::new(node.clone()));
        let temporaries = Arc::new(Temporaries::new(node.clone()));
        Self { node, sql, catalogs, temporaries, connections_max }
    }

    fn database(&self, identity: Identity, login: Login<'_>) -> Arc<dyn Database> {
        let temporary = self.temporaries.open(identity.user().unwrap_or_default());
        let node = self.node.asked_by(identity);
        let mut database = NodeDatabase::new(node, login, &self.sql, Arc::clone(&self.catalogs));
        database.temporary = Some(temporary);
        Arc::new(database)
    }

    /// A client sends a password only when asked, and fails if it has none. Unless all clients must
    /// sign in, its user name therefore decides whether it does.
    async fn needs_password(&self, name: &str) -> bool {
        let access = self.node.access();
        let mode = access.access_mode();
        if mode == AccessMode::Required || access.ignores_credentials() {
            return mode == AccessMode::Required;
        }
        match timeout(USERS_TIMEOUT, access.users()).await {
            Ok(Ok(users)) => users.iter().any(|user| user.name == name),
            _ => mode == AccessMode::Mixed || access.knows_user(name),
        }
    }

    async fn verify(&self, login: Login<'_>, secret: &str) -> Result<Identity> {
        let credentials = Credentials {
            user: Some(login.user.to_owned()),
            secret: secret.to_owned(),
            from: Some(login.peer.ip().to_canonical()),
        };
        self.node.access().sign_in(credentials).await.map_err(rejection)
    }
}

fn rejection(error: RequestError) -> Error {
    match error {
        RequestError::Unauthenticated { reason } => Error::new(SqlState::INVALID_PASSWORD, reason),
        error => Error::new(SqlState::CANNOT_CONNECT_NOW, error.to_string()),
    }
}

impl Backend for NodeBackend {
    fn node_id(&self) -> u64 {
        self.node.id().get()
    }

    fn sign_in<'a>(&'a self, login: Login<'a>) -> BoxFuture<'a, Result<Option<Arc<dyn Database>>>> {
        Box::pin(async move {
            if let Err(reason) = self.node.reports().check_serving() {
                return Err(Error::new(SqlState::CANNOT_CONNECT_NOW, reason));
            }
            let identity = if let Some(secret) = login.password {
                self.verify(login, secret).await?
            } else if self.needs_password(login.user).await {
                return Ok(None);
            } else {
                Identity::Anonymous
            };
            Ok(Some(self.database(identity, login)))
        })
    }

    fn derivation(&self, user: &str) -> Option<Derivation> {
        let access = self.node.access();
        scram::derivation(user, &access.known_users(), |name| {
            let verifier = access.scram_verifier(name)?;
            Some(Derivation { iterations: verifier.iterations.get(), salt: verifier.salt })
        })
    }

    fn sign_in_by_proof<'a>(
        &'a self,
        login: Login<'a>,
        exchange: &'a [u8],
        proof: &'a [u8],
    ) -> BoxFuture<'a, Result<Proved>> {
        Box::pin(async move {
            let guesser = (login.user.to_owned(), Some(login.peer.ip().to_canonical()));
            let proved = self.node.access().sign_in_by_proof(guesser, exchange, proof).await;
            let (identity, signature) = proved.map_err(rejection)?;
            Ok(Proved { database: self.database(identity, login), signature })
        })
    }

    fn connections_max(&self) -> Option<usize> {
        Some(self.connections_max)
    }

    fn forward_cancel(&self, key: CancelKey) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            for member in self.node.members() {
                if member.node != self.node.id() && names_node(key.process_id, member.node) {
                    self.node.cluster().forward_cancel(member.node, pack(key)).await;
                }
            }
        })
    }
}

/// The connections of a front end, as its node reaches them.
pub(super) struct FrontConnections(pub(super) Front);

impl LocalConnections for FrontConnections {
    fn cancel(&self, key: u64) {
        self.0.cancel(unpack(key));
    }

    fn list(&self, process_id: Option<i32>) -> Vec<Connection> {
        self.0.connections(process_id)
    }

    fn signal(&self, process_id: i32, signal: Signal) {
        self.0.signal(process_id, signal);
    }
}

fn pack(key: CancelKey) -> u64 {
    (u64::from(key.process_id.cast_unsigned()) << u32::BITS) | u64::from(key.secret.cast_unsigned())
}

fn unpack(key: u64) -> CancelKey {
    let [a, b, c, d, secret @ ..] = key.to_be_bytes();
    CancelKey { process_id: i32::from_be_bytes([a, b, c, d]), secret: i32::from_be_bytes(secret) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cancel_key_with_a_negative_secret_reaches_another_node_unchanged() {
        let key = CancelKey { process_id: 0x0102_0304, secret: -2 };
        assert_eq!(pack(key), 0x0102_0304_ffff_fffe);
        assert_eq!(unpack(pack(key)), key);
    }
}
