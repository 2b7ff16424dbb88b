//! The connection of a client command to a node, and what its errors mean for the exit code.

use std::net::SocketAddr;
use std::ops::Deref;
use std::time::Duration;

use breccia_client::{
    Actor, Client, ClientBuilder, Code, Consistency, Error, ReadOperation, Request, Table, TableId,
    TableOptions,
};
use clap::Args;
use rustls::CertificateError as Invalid;

use crate::commands::login::{Login, TRUSTED};
use crate::exit::{Exit, Failure};
use crate::serve::config::HTTP_ADDRESS_DEFAULT;
use crate::units::parse_duration;

/// How long connecting may take.
const CONNECT_DEADLINE: Duration = Duration::from_secs(5);

/// How long a page of a scan may take: nodes have limits of their own, and a network may be slow.
const PAGE_WITHIN: Duration = Duration::from_secs(24 * 60 * 60);
/// How long a query or a reduction may take.
const QUERY_WITHIN: Duration = Duration::from_secs(5 * 60);

/// Arguments of every client command.
#[derive(Debug, Clone, Args)]
pub(crate) struct ServerArgs {
    /// The node to connect to: any node of the cluster, or the admin.sock in a data directory
    #[arg(
        long, global = true, value_name = "HTTP_ADDR", env = "BRECCIA_SERVER",
        default_value = HTTP_ADDRESS_DEFAULT
    )]
    pub(crate) server: String,
    /// Print JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// How long each request, or each page of a scan, may take; for writes at most 5m [default:
    /// 30s; 5m for sql and reduce; no limit for the rows of an import]
    #[arg(long, global = true, value_name = "D", value_parser = parse_duration)]
    pub(crate) timeout: Option<Duration>,
}

impl ServerArgs {
    /// Connects to the node; see [`Server::connect`].
    pub(crate) async fn connect(&self) -> Result<Server, Failure> {
        Server::connect_within(&self.server, &Login::at(&self.server)?, self.timeout).await
    }

    pub(crate) fn page_timeout(&self) -> Duration {
        self.timeout.unwrap_or(PAGE_WITHIN)
    }

    pub(crate) fn query_timeout(&self) -> Duration {
        self.timeout.unwrap_or(QUERY_WITHIN)
    }
}

/// How old the answer of a read may be.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct StalenessArgs {
    /// Accept an answer that may lack the writes of this last period, such as 5s: any replica
    /// can give it
    #[arg(long, value_name = "D", value_parser = parse_duration)]
    stale: Option<Duration>,
}

impl StalenessArgs {
    /// The read, whose answer may be so old.
    pub(crate) fn of<O: ReadOperation>(self, request: Request<O>) -> Request<O> {
        set(request, self.stale.map(|max| Consistency::Stale { max }), Request::consistency)
    }
}

/// A request with one more option, if that was given.
pub(crate) fn set<R, T>(request: R, given: Option<T>, option: impl FnOnce(R, T) -> R) -> R {
    match given {
        Some(value) => option(request, value),
        None => request,
    }
}

/// A client that asks one node, and once: the exit code says whether to repeat the command.
#[derive(Debug, Clone)]
pub(crate) struct Server {
    client: Client,
    address: String,
    /// What --timeout says, which is the client's default deadline then.
    pub(crate) timeout: Option<Duration>,
}

impl Deref for Server {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl Server {
    /// Connects to the node at `address`, `HOST:PORT` or the path of its `admin.sock`.
    ///
    /// # Errors
    /// [`Failure`] if the address is not valid, or no node answers there.
    pub(crate) async fn connect(address: &str) -> Result<Self, Failure> {
        Self::connect_with(address, &Login::at(address)?).await
    }

    /// The same with this login.
    pub(crate) async fn connect_with(address: &str, login: &Login) -> Result<Self, Failure> {
        Self::connect_within(address, login, None).await
    }

    async fn connect_within(
        address: &str,
        login: &Login,
        timeout: Option<Duration>,
    ) -> Result<Self, Failure> {
        let builder = Client::builder().connect_timeout(CONNECT_DEADLINE).tries_max(1);
        let builder = set(builder, timeout, ClientBuilder::deadline);
        let builder = set(builder, login.token.as_ref(), ClientBuilder::token);
        let builder = set(builder, login.ca.as_ref(), ClientBuilder::trust);
        let address = Self::plain(address);
        let scheme = if login.tls { "https://" } else { "" };
        let connected = builder.connect_to(&format!("{scheme}{address}")).await;
        if let Some(reason) = connected.as_ref().err().and_then(tls_trouble) {
            return Err(Failure::fix(format!("no TLS with {address}: {reason}")));
        }
        match connected {
            Ok(client) => Ok(Self { client, address: address.to_owned(), timeout }),
            Err(error @ Error::InvalidCertificates { .. }) => {
                Err(Failure::usage(format!("{TRUSTED}: {error}")))
            }
            Err(Error::InvalidAddress { source, .. }) => Err(Failure::usage(format!(
                "--server {address:?} is not an address ({source}): use HOST:PORT"
            ))),
            Err(_) => Err(Failure::new(
                Exit::Unreachable,
                format!(
                    "no node answers at {address}: start one with `breccia serve --data DIR`, \
                     or name another with --server",
                ),
            )),
        }
    }

    /// An address without its scheme.
    pub(crate) fn plain(address: &str) -> &str {
        let schemeless =
            address.strip_prefix("http://").or_else(|| address.strip_prefix("https://"));
        schemeless.unwrap_or(address).trim_end_matches('/')
    }

    /// A table, of which the node knows the rest.
    pub(crate) fn rows_of(&self, table: &str) -> Table {
        let (id, options) = (TableId::default(), TableOptions::default());
        self.described_table(breccia_client::TableDescription {
            id,
            name: table.to_owned(),
            options,
        })
    }

    /// The answer to a request.
    ///
    /// # Errors
    /// As [`Server::failed`] says.
    pub(crate) async fn ask<T>(
        &self,
        request: impl IntoFuture<Output = Result<T, Error>>,
    ) -> Result<T, Failure> {
        request.await.map_err(|error| self.failed(error))
    }

    /// What an error means for the caller.
    pub(crate) fn failed(&self, error: Error) -> Failure {
        failure_of(error, &self.address)
    }
}

/// What to do, if it was TLS that kept a connection from being made.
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
            Invalid::NotValidForNameContext { .. } => "give the node this name with --tls-names",
            Invalid::ExpiredContext { .. } | Invalid::NotValidYetContext { .. } => {
                "check the clocks of both machines, and renew a --tls-cert"
            }
            _ => "set BRECCIA_CA to the present CA of this cluster: ca.pem in a data directory",
        },
        _ => "an open cluster speaks plain text: do without BRECCIA_CA, https:// and `login`",
    };
    Some(format!("{error}; {advice}"))
}

fn failure_of(error: Error, address: &str) -> Failure {
    match error {
        Error::Refused { code: Code::UnknownMethod, .. } => Failure::fix(format!(
            "what listens at {address} does not know this call: is it a node of this version? \
             Name another with --server",
        )),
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
                let open = "; it may or may not have been done: look before you repeat it";
                let open = if is_open { open } else { "" };
                return Failure::new(failure.exit(), format!("{failure}{open}"));
            };
            let again = format!("send it again with --request-id {id}, and it is done once");
            Failure::new(Exit::Unknown, format!("{failure}; {again}"))
        }
        Error::Unreachable { source, .. } if source.code() == tonic::Code::Internal => {
            let message = format!("{}{}", source.message(), about_tls(address));
            Failure::new(Exit::Operator, message)
        }
        Error::Unreachable { source, .. } => Failure::new(
            Exit::Unreachable,
            format!(
                "the connection to {address} broke ({}){}",
                source.message(),
                about_tls(address)
            ),
        ),
        Error::DeadlineExceeded { .. } => Failure::new(Exit::Retry, error.to_string()),
        error => Failure::fix(error.to_string()),
    }
}

/// What else may be the matter with a connection in plain text to another machine.
fn about_tls(address: &str) -> String {
    let is_near = address.ends_with(".sock")
        || address.starts_with("localhost:")
        || address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback());
    if is_near || Login::at(address).is_ok_and(|login| login.tls) {
        return String::new();
    }
    format!("; if it asks for TLS, set {TRUSTED} to the file of its CA, or use --server https://")
}

/// Whether a write that failed so may have been done.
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
