//! The connection of a client command to a node, and the mapping from its errors to exit codes.

mod nodes;

use std::net::SocketAddr;
use std::ops::Deref;
use std::time::Duration;

use breccia_client::{
    Actor, Client, ClientBuilder, Code, Consistency, Error, Grant, ReadOperation, Request, Table,
    TableId, TableOptions,
};
use breccia_types::User;
use clap::Args;
use rustls::CertificateError as Invalid;

pub(crate) use self::nodes::addresses;
use crate::exit::{Exit, Failure};
use crate::login::{Login, TRUSTED};
use crate::units::parse_duration;

/// The default address for gRPC and REST, and so the default server of client commands.
pub const HTTP_ADDRESS_DEFAULT: &str = "127.0.0.1:7400";

/// The timeout for connecting to a node.
const CONNECT_DEADLINE: Duration = Duration::from_secs(5);
/// The number of attempts at a request, if there are several nodes.
const ATTEMPTS_MAX: u32 = 20;

/// The default timeout for a page of a scan. Nodes have their own limits, and the network may be
/// slow.
const PAGE_WITHIN: Duration = Duration::from_secs(24 * 60 * 60);
/// The default timeout for a query or a reduction.
const QUERY_WITHIN: Duration = Duration::from_secs(5 * 60);

/// Arguments of every client command.
#[derive(Debug, Clone, Args)]
pub struct ServerArgs {
    /// The node to connect to: the address of any node in the cluster, or the path of admin.sock in
    /// a data directory. With several addresses, separated by commas, the command continues
    /// through the next node if its own fails
    #[arg(
        long, global = true, value_name = "HTTP_ADDR", env = "BRECCIA_SERVER",
        default_value = HTTP_ADDRESS_DEFAULT
    )]
    pub server: String,
    /// Print JSON
    #[arg(long, global = true)]
    pub json: bool,
    /// The timeout for each request, or for each page of a scan; at most 5m for writes [default:
    /// 30s; 5m for reduce; 5m without progress for sql; none for the rows of an import]
    #[arg(long, global = true, value_name = "D", value_parser = parse_duration)]
    pub timeout: Option<Duration>,
}

impl ServerArgs {
    /// Connects to the node; see [`Server::connect`].
    pub async fn connect(&self) -> Result<Server, Failure> {
        Server::connect_within(&self.server, &Login::at(&self.server)?, self.timeout).await
    }

    /// The timeout for each page of a scan.
    pub fn page_timeout(&self) -> Duration {
        self.timeout.unwrap_or(PAGE_WITHIN)
    }

    /// The timeout for a query or a reduction.
    pub fn query_timeout(&self) -> Duration {
        self.timeout.unwrap_or(QUERY_WITHIN)
    }
}

/// The maximum staleness of a read.
#[derive(Debug, Clone, Copy, Default, Args)]
pub struct StalenessArgs {
    /// The maximum staleness of the result, such as 5s; this lets any replica serve the read
    #[arg(long, value_name = "D", value_parser = parse_duration)]
    stale: Option<Duration>,
}

impl StalenessArgs {
    /// Applies `--stale` to a read.
    pub fn of<O: ReadOperation>(self, request: Request<O>) -> Request<O> {
        set(request, self.stale.map(|max| Consistency::Stale { max }), Request::consistency)
    }
}

/// Applies an option to a request, if its value was given.
pub fn set<R, T>(request: R, given: Option<T>, option: impl FnOnce(R, T) -> R) -> R {
    match given {
        Some(value) => option(request, value),
        None => request,
    }
}

/// A client that sends each request to one node, without retries. The exit code tells the user
/// whether to retry the command. Given several nodes, the client retries on the next one where that
/// is safe.
#[derive(Debug, Clone)]
pub struct Server {
    client: Client,
    address: String,
    can_fail_over: bool,
    /// The value of `--timeout`, which is also the default deadline of the client.
    pub timeout: Option<Duration>,
}

impl Deref for Server {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl Server {
    /// Connects to the node at `address`, which is `HOST:PORT`, a list of such addresses, or the
    /// path of an `admin.sock`.
    ///
    /// # Errors
    /// [`Failure`] if the address is not valid, or the node is unreachable.
    pub async fn connect(address: &str) -> Result<Self, Failure> {
        Self::connect_with(address, &Login::at(address)?).await
    }

    /// Connects as [`Server::connect`] does, but with the given login.
    pub async fn connect_with(address: &str, login: &Login) -> Result<Self, Failure> {
        Self::connect_within(address, login, None).await
    }

    async fn connect_within(
        address: &str,
        login: &Login,
        timeout: Option<Duration>,
    ) -> Result<Self, Failure> {
        let given = addresses(address);
        if let [only] = given.as_slice() {
            return Self::connect_to_one(only, login, timeout).await;
        }
        let usable: Vec<_> =
            nodes::usable(&given, login).await?.into_iter().map(Self::plain).collect();
        let scheme = if login.tls { "https://" } else { "" };
        let urls = usable.iter().map(|address| format!("{scheme}{address}"));
        let client = builder(login, timeout).tries_max(ATTEMPTS_MAX).connect_in_turn(urls);
        let client = client.map_err(|error| failure_of(error, address))?;
        Ok(Self { client, address: usable.join(","), can_fail_over: true, timeout })
    }

    async fn connect_to_one(
        address: &str,
        login: &Login,
        timeout: Option<Duration>,
    ) -> Result<Self, Failure> {
        let builder = builder(login, timeout).tries_max(1);
        let address = Self::plain(address);
        let scheme = if login.tls { "https://" } else { "" };
        let connected = builder.connect_to(&format!("{scheme}{address}")).await;
        if let Some(reason) = connected.as_ref().err().and_then(tls_trouble) {
            return Err(Failure::fix(format!(
                "cannot establish a TLS connection to {address}: {reason}"
            )));
        }
        match connected {
            Ok(client) => {
                Ok(Self { client, address: address.to_owned(), can_fail_over: false, timeout })
            }
            Err(error @ Error::InvalidCertificates { .. }) => {
                Err(Failure::usage(format!("{TRUSTED}: {error}")))
            }
            Err(Error::InvalidAddress { source, .. }) => Err(Failure::usage(format!(
                "--server {address:?} is not a valid address ({source}): use HOST:PORT"
            ))),
            Err(_) => Err(Failure::new(
                Exit::Unreachable,
                format!(
                    "cannot connect to a node at {address}: start one with \
                     `breccia serve --data DIR`, or choose another with --server",
                ),
            )),
        }
    }

    /// Whether several nodes were given, so that requests are retried.
    pub const fn can_fail_over(&self) -> bool {
        self.can_fail_over
    }

    /// An address without its scheme.
    pub fn plain(address: &str) -> &str {
        let schemeless =
            address.strip_prefix("http://").or_else(|| address.strip_prefix("https://"));
        schemeless.unwrap_or(address).trim_end_matches('/')
    }

    /// A handle for the table with this name, created without fetching the table's description.
    pub fn rows_of(&self, table: &str) -> Table {
        let options = TableOptions::default();
        let description =
            breccia_client::TableDescription::new(TableId::default(), table.to_owned(), options);
        self.described_table(description)
    }

    /// Sends a request and waits for its response.
    ///
    /// # Errors
    /// The error of the request, converted by [`Server::failed`].
    pub async fn ask<T>(
        &self,
        request: impl IntoFuture<Output = Result<T, Error>>,
    ) -> Result<T, Failure> {
        request.await.map_err(|error| self.failed(error))
    }

    /// Like [`Server::ask`], for details that a command can do without. The response is empty if
    /// the user lacks the permission.
    pub async fn ask_if_permitted<T: Default>(
        &self,
        request: impl IntoFuture<Output = Result<T, Error>>,
    ) -> Result<T, Failure> {
        request.await.or_else(|error| match error.code() {
            Some(Code::NotPermitted) => Ok(T::default()),
            _ => Err(self.failed(error)),
        })
    }

    /// The name and grants of the user whose permissions apply to this command. `None` if no
    /// permissions apply, or if the node does not say: it checks every request in any case.
    pub async fn signed_in_user(&self) -> Option<User> {
        let user = self.who_am_i().await.ok()?.user?;
        let grants = user.grants.into_iter().map(Grant::try_from).collect::<Result<_, _>>().ok()?;
        Some(User { grants, ..User::new(user.name) })
    }

    /// Converts a client error into a message and an exit code.
    pub fn failed(&self, error: Error) -> Failure {
        failure_of(error, &self.address)
    }
}

fn builder(login: &Login, timeout: Option<Duration>) -> ClientBuilder {
    let builder = Client::builder().connect_timeout(CONNECT_DEADLINE);
    let builder = set(builder, timeout, ClientBuilder::deadline);
    let builder = set(builder, login.token.as_ref(), ClientBuilder::token);
    set(builder, login.ca.as_ref(), ClientBuilder::trust)
}

/// The cause and a remedy, if the connection failed because of TLS.
fn tls_trouble(error: &Error) -> Option<String> {
    if let Some(advice) = error.certificate_advice() {
        return Some(advice.to_owned());
    }
    let first: &(dyn std::error::Error + 'static) = error;
    let mut causes = std::iter::successors(Some(first), |error| error.source());
    let error: &rustls::Error = causes
        .find_map(|cause| cause.downcast_ref::<std::io::Error>()?.get_ref()?.downcast_ref())?;
    let advice = match error {
        rustls::Error::InvalidCertificate(fault) => match fault {
            Invalid::NotValidForNameContext { .. } => "add this name to the node's --tls-names",
            Invalid::ExpiredContext { .. } | Invalid::NotValidYetContext { .. } => {
                "check the clocks of both machines, and renew the certificate if it is a --tls-cert"
            }
            _ => {
                "set BRECCIA_CA to the current CA of this cluster, which is ca.pem in any data \
                 directory"
            }
        },
        _ => {
            "an open cluster does not use TLS: connect without BRECCIA_CA, https:// or a saved \
             login"
        }
    };
    Some(format!("{error}; {advice}"))
}

fn failure_of(error: Error, address: &str) -> Failure {
    match error {
        Error::Refused { code: Code::UnknownMethod, message, .. }
            if let Some(feature) = missing_feature(&message) =>
        {
            Failure::fix(format!(
                "the node at {address} was built without the feature `{feature}`: add \
                 \"{feature}\" to the features of breccia in its Cargo.toml, and rebuild it",
            ))
        }
        Error::Refused { code: Code::UnknownMethod, .. } => Failure::fix(format!(
            "the server at {address} does not know this call: upgrade it if it is older than \
             this program, or choose another node with --server",
        )),
        Error::Statement { sqlstate, code, actor, message } => {
            let message = format!("{message} [SQLSTATE {sqlstate}]");
            failure_of(Error::Refused { code, actor, message }, address)
        }
        Error::Refused { actor, message, .. } => {
            let exit = match actor {
                Actor::Retry => Exit::Retry,
                Actor::Fix => Exit::Fix,
                Actor::Operator => Exit::Operator,
            };
            Failure::new(exit, message)
        }
        Error::OutcomeUnknown { request_id, cause } => {
            let is_open = may_be_done(&cause);
            let failure = failure_of(*cause, address);
            let Some(id) = request_id.filter(|_| is_open) else {
                let open = "; the request may or may not have taken effect: check before you retry";
                let open = if is_open { open } else { "" };
                return Failure::new(failure.exit(), format!("{failure}{open}"));
            };
            let again =
                format!("retry with --request-id {id}, so that the write is applied only once");
            Failure::new(Exit::Unknown, format!("{failure}; {again}"))
        }
        Error::Unreachable { source, .. } if source.code() == tonic::Code::Internal => {
            let message = format!("{}{}", source.message(), about_tls(address));
            Failure::new(Exit::Operator, message)
        }
        Error::Unreachable { source, .. } => Failure::new(
            Exit::Unreachable,
            format!(
                "lost the connection to {address} ({}){}",
                source.message(),
                about_tls(address)
            ),
        ),
        Error::DeadlineExceeded { .. } => Failure::new(Exit::Retry, error.to_string()),
        error => Failure::fix(error.to_string()),
    }
}

/// The Cargo feature that provides the method which an `unknown-method` error names.
fn missing_feature(message: &str) -> Option<&'static str> {
    let optional = [("Sql/", "sql"), ("breccia.v1.Functions", "functions")];
    optional.into_iter().find_map(|(service, feature)| message.contains(service).then_some(feature))
}

/// A hint about TLS, for a failed plain-text connection to another machine. Empty otherwise.
fn about_tls(address: &str) -> String {
    let is_near = address.ends_with(".sock")
        || address.starts_with("localhost:")
        || address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback());
    // The nodes of a list have already responded.
    if is_near || addresses(address).len() > 1 || Login::at(address).is_ok_and(|login| login.tls) {
        return String::new();
    }
    format!(
        "; if the node requires TLS, set {TRUSTED} to its CA file, or use --server \
         https://HOST:PORT"
    )
}

/// Whether a write that failed with this error may have been applied.
fn may_be_done(cause: &Error) -> bool {
    match cause {
        Error::Refused { code, .. } => {
            matches!(code, Code::OutcomeUnknown | Code::DeadlineExceeded)
        }
        Error::Unreachable { source, .. } => source.code() != tonic::Code::Internal,
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use tonic::Status;

    use super::*;

    fn refused(code: Code, actor: Actor) -> Error {
        Error::Refused { code, actor, message: "no".to_owned() }
    }

    fn broken(status: Status) -> Error {
        Error::Unreachable { tries: 1, source: Box::new(status) }
    }

    fn unknown(cause: Error) -> Error {
        let request_id = Some(breccia_client::RequestId::new([7; 16]));
        Error::OutcomeUnknown { request_id, cause: Box::new(cause) }
    }

    #[test]
    fn a_call_that_needs_an_optional_feature_names_it() {
        for (method, expected) in [
            ("ParameterizedSql/Query", "without the feature `sql`"),
            ("Functions/List", "without the feature `functions`"),
            ("Splits/Split", "upgrade it if it is older"),
        ] {
            let message = format!("unknown method /breccia.v1.{method}");
            let error = Error::Refused { code: Code::UnknownMethod, actor: Actor::Fix, message };
            let failure = failure_of(error, "here").to_string();
            assert!(failure.contains(expected), "{failure}");
        }
    }

    #[test]
    fn the_actor_decides_the_exit_code_and_else_the_status_does() {
        let late = Error::DeadlineExceeded { deadline: Duration::ZERO, last: None };
        for (error, want) in [
            (refused(Code::Busy, Actor::Retry), Exit::Retry),
            (refused(Code::TooManyTables, Actor::Fix), Exit::Fix),
            (refused(Code::ShardUnavailable, Actor::Operator), Exit::Operator),
            (broken(Status::unavailable("no")), Exit::Unreachable),
            (refused(Code::UnknownMethod, Actor::Fix), Exit::Fix),
            (late, Exit::Retry),
            (broken(Status::internal("no")), Exit::Operator),
            (unknown(broken(Status::unavailable("no"))), Exit::Unknown),
            (unknown(refused(Code::OutcomeUnknown, Actor::Retry)), Exit::Unknown),
            (unknown(refused(Code::ShuttingDown, Actor::Retry)), Exit::Retry),
        ] {
            let said = error.to_string();
            assert_eq!(failure_of(error, "here").exit(), want, "{said}");
        }
    }
}
