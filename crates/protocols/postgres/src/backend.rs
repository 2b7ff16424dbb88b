//! The traits through which a connection reaches its client and its node.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use breccia_postgres_dialect::catalog::Right;
use breccia_postgres_dialect::ddl::{DdlSyntax, Defined};
use breccia_postgres_dialect::explain;
use breccia_postgres_dialect::reading::Reader;
use breccia_postgres_dialect::statement::CopyTarget;
use breccia_postgres_dialect::write::{Host, Isolation, Outcome, Write, WriteOptions};
use breccia_postgres_dialect::{Analyzed, Catalog, Translation, UserTable};
use breccia_postgres_values::{Error, Result, Type, Value};
use breccia_resources::memory::Account;
use breccia_types::User;
use breccia_types::connection::{Connections, Signal};
use breccia_types::lock::LockCall;
use bytes::Bytes;
use futures::future::{BoxFuture, Either, Ready};
use futures::stream::BoxStream;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;

use crate::cancel::CancelKey;
use crate::objects::Objects;

/// The byte stream of a connection, which starts in plain text.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send + Sync {
    /// Whether the stream is in plain text and the node has a certificate.
    fn offers_tls(&self) -> bool;

    /// Switches to TLS, after the client has been told to. The next read performs the handshake.
    fn start_tls(&mut self);

    /// Whether the stream is in plain text although this client may sign in only over TLS.
    fn lacks_required_tls(&self) -> bool;
}

/// A node, as seen by clients that have not signed in.
pub trait Backend: Send + Sync {
    /// The node's id, which its cancel keys name.
    fn node_id(&self) -> u64;

    /// Admits a client. The first call has no password. If it returns `None`, the client is asked
    /// for its password, and a second call follows.
    ///
    /// # Errors
    /// 57P03 if the node is not ready, or 28P01 if the password is wrong.
    fn sign_in<'a>(&'a self, login: Login<'a>) -> BoxFuture<'a, Result<Option<Arc<dyn Database>>>>;

    /// Returns the parameters of a SCRAM exchange, if that replaces the request for this user's
    /// password. The result must not reveal whether the user exists.
    fn derivation(&self, _user: &str) -> Option<Derivation> {
        None
    }

    /// Admits a client by its proof of the messages of a SCRAM exchange.
    ///
    /// # Errors
    /// As [`Backend::sign_in`].
    fn sign_in_by_proof<'a>(
        &'a self,
        _login: Login<'a>,
        _exchange: &'a [u8],
        _proof: &'a [u8],
    ) -> BoxFuture<'a, Result<Proved>> {
        Box::pin(async { Err(Error::unsupported("SCRAM")) })
    }

    /// The number of connections that the node accepts.
    fn connections_max(&self) -> Option<usize> {
        None
    }

    /// Passes a key to [`Front::cancel`](crate::Front::cancel) on the other nodes that its
    /// process id names.
    fn forward_cancel(&self, key: CancelKey) -> BoxFuture<'_, ()>;
}

/// How a client derives its SCRAM key from its password.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Derivation {
    /// The number of rounds.
    pub iterations: u32,
    /// The salt.
    pub salt: Vec<u8>,
}

/// The result of a SCRAM exchange that has succeeded.
pub struct Proved {
    /// The node, as the client sees it.
    pub database: Arc<dyn Database>,
    /// Shows the client that the node has the user's verifier.
    pub signature: [u8; 32],
}

/// The credentials of a client.
#[derive(Clone, Copy)]
pub struct Login<'a> {
    /// The user's name in the startup message.
    pub user: &'a str,
    /// A password or a token.
    pub password: Option<&'a str>,
    /// The client's address.
    pub peer: SocketAddr,
}

/// A node, as seen by one client that has signed in.
pub trait Database: Objects {
    /// The name of the user whose permissions apply.
    fn user(&self) -> &str;

    /// Returns whether the user has a permission on all keys of a table.
    fn may(&self, _right: Right, _table: &str) -> bool {
        false
    }

    /// Returns whether the user has a permission that concerns no table.
    fn has(&self, _right: Right) -> bool {
        false
    }

    /// Returns the names and values of the settings that are stored for the user.
    fn role_settings(&self) -> Vec<(String, String)> {
        Vec::new()
    }

    /// Returns the users that the user may see, ordered by name.
    fn users(&self) -> Arc<[User]> {
        Arc::default()
    }

    /// Returns whether the client has proved that it is this user.
    fn is_authenticated(&self) -> bool {
        false
    }

    /// Returns the connections to all nodes that the user may see.
    fn connections(&self) -> BoxFuture<'_, Result<Connections>>;

    /// Checks the user's permissions, and passes a signal to [`Front::signal`](crate::Front::signal)
    /// on the connection's node. Returns whether the connection exists.
    fn signal(&self, process_id: i32, signal: Signal) -> BoxFuture<'_, Result<bool>>;

    /// Takes or releases advisory locks, and returns whether it has. They end with the connection.
    fn lock(
        &self,
        process_id: i32,
        call: LockCall,
        timeout: Option<Duration>,
    ) -> BoxFuture<'_, Result<bool>>;

    /// Returns the position among the transaction's advisory locks, for a savepoint.
    fn lock_mark(&self) -> usize;

    /// Releases the advisory locks that the transaction has taken after a mark, or all for zero.
    fn release_locks(&self, mark: usize);

    /// Returns the tables that the user may see now: the same `Arc` while nothing has changed.
    /// This is called once for each query, unless its messages arrive separately.
    ///
    /// # Errors
    /// If the user's credentials are no longer valid. An error of class 28 closes the connection.
    /// 40001 if the tables may be outdated, unless `options` allow stale or partial results.
    fn catalog(&self, options: QueryOptions) -> CatalogFuture<'_>;

    /// Checks the user's permissions, and runs a query. Dropping the stream cancels the query. A
    /// query that cannot deliver all of its rows must yield an error.
    ///
    /// The stream is polled within `charge_reads_to`, and the caller charges the rows that it gets.
    fn query(&self, translation: Translation, options: QueryOptions) -> Results;

    /// Returns a reader for one execution of a query in the row executor, or `None` if the query
    /// must go to [`Database::query`], which also reports missing permissions.
    fn reader(
        &self,
        _tables: &[Arc<UserTable>],
        _options: QueryOptions,
    ) -> Option<Box<dyn Reader>> {
        None
    }

    /// Checks the user's permissions, and runs a query that has a locking clause.
    fn locked_rows<'a>(
        &'a self,
        _query: &'a Arc<Analyzed>,
        _request: WriteRequest<'a>,
    ) -> BoxFuture<'a, Result<Vec<Vec<Value>>>> {
        Box::pin(async { Err(Error::unsupported("locking rows")) })
    }

    /// Releases the row locks after a mark of the buffer, ahead of the rollback to it.
    fn release_rows(&self, _mark: u64) {}

    /// Returns a wait for the releases of row locks that are under way, if there are any.
    fn releases(&self) -> Option<BoxFuture<'static, ()>> {
        None
    }

    /// Checks the user's permissions, and changes rows.
    fn write<'a>(
        &'a self,
        change: Change<'a>,
        request: WriteRequest<'a>,
    ) -> BoxFuture<'a, Result<Outcome>>;

    /// Checks the user's permissions, and changes tables. `types` are those of the parameters.
    fn define<'a>(
        &'a self,
        syntax: &'a DdlSyntax,
        types: &'a [Option<Type>],
        request: WriteRequest<'a>,
    ) -> BoxFuture<'a, Result<Defined>>;

    /// Opens a buffer, which later statements use until the commit or the rollback. Without one,
    /// each write commits by itself.
    fn begin(&self, isolation: Isolation, account: &Account);

    /// Takes the snapshot of a buffer above `read committed`, unless it has one.
    fn take_snapshot(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { Ok(()) })
    }

    /// Returns the identifier by which other connections can import the buffer's snapshot.
    fn export_snapshot(&self) -> Option<String> {
        None
    }

    /// Gives a new buffer an exported snapshot.
    fn import_snapshot<'a>(&'a self, _identifier: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async { Err(Error::unsupported("SET TRANSACTION SNAPSHOT")) })
    }

    /// Returns the buffer's position, for a savepoint. It is zero without a buffer.
    fn mark(&self) -> u64;

    /// Tells the buffer that no savepoint after a mark remains.
    fn release_savepoints(&self, _mark: u64) {}

    /// Undoes the statements after a mark.
    fn roll_back_to(&self, mark: u64) -> Result<()>;

    /// Discards the buffer.
    fn roll_back(&self);

    /// Commits and closes the buffer. After an error, the caller must roll back.
    ///
    /// # Errors
    /// After 40003, the transaction may have committed.
    fn commit<'a>(&'a self, request: WriteRequest<'a>) -> BoxFuture<'a, Result<()>>;

    /// Records a statement that has ended, for the log of slow requests and the audit log.
    fn record(&self, statement: &StatementRecord<'_>);
}

/// The result of [`Database::catalog`], which is usually known at once.
pub type CatalogFuture<'a> =
    Either<Ready<Result<Arc<Catalog>>>, BoxFuture<'a, Result<Arc<Catalog>>>>;

/// A statement that changes rows.
pub enum Change<'a> {
    /// `insert`, `update` or `delete`.
    Rows {
        /// The statement.
        write: &'a Arc<Write>,
        /// The options of `explain`, whose output replaces the statement's rows.
        explain: Option<explain::Options>,
    },
    /// `copy … from stdin`.
    Copy {
        /// The table and the format.
        target: Arc<CopyTarget>,
        /// The data, which the first poll requests. The stream ends only if the data is complete.
        data: BoxStream<'static, Bytes>,
    },
}

/// The inputs of one execution of a write.
#[derive(Clone, Copy)]
pub struct WriteRequest<'a> {
    /// The statement's scope and worker threads.
    pub host: &'a dyn Host,
    /// The values of the parameters.
    pub parameters: &'a Arc<[Value]>,
    /// The account to which the statement's memory is charged.
    pub account: &'a Account,
    /// The settings that affect writes.
    pub options: WriteOptions,
    /// Asks the write to stop. It then fails with 57014, or reports that it came too far to stop.
    pub cancel: &'a CancellationToken,
}

/// The output of a query.
pub type Results = BoxStream<'static, Result<QueryEvent>>;

/// A part of the output of a query.
#[derive(Debug)]
pub enum QueryEvent {
    /// Rows with the types of the query's outputs.
    Rows(Vec<Vec<Value>>),
    /// A warning for the client, such as the number of skipped rows.
    Warning(Error),
    /// The plan, which is the first event unless the mode is [`QueryMode::Rows`].
    Plan(Box<explain::Node>),
}

/// The settings of a connection that affect a query.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QueryOptions {
    /// Whether to return rows or a plan.
    pub mode: QueryMode,
    /// Whether a row that does not fit its columns causes a warning instead of an error.
    pub skips_unfit_rows: bool,
    /// Whether an unavailable shard causes a warning instead of an error.
    pub allows_partial: bool,
    /// Whether the query skips the row executor.
    pub is_analytical: bool,
    /// How stale the rows may be. Reads are linearizable if this is `None`.
    pub staleness_max: Option<Duration>,
}

/// The kind of output of a query.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum QueryMode {
    /// The query's rows.
    #[default]
    Rows,
    /// The plan, without running the query.
    Explain,
    /// The plan with the measurements of a run.
    ExplainAnalyze,
}

/// A statement that has ended or has been suspended.
#[derive(Clone, Copy)]
pub struct StatementRecord<'a> {
    /// Returns the beginning of the text, without its values.
    pub text: &'a dyn Fn() -> String,
    /// The time that the statement took.
    pub elapsed: Duration,
    /// The reason why the statement failed, if it did.
    pub error: Option<&'a Error>,
}
