//! The CA of the cluster: `cert` and `join-token`.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Result;
use breccia_client::Timestamp;
use breccia_client::access::AuthorityResponse;
use breccia_command::client::{Server, ServerArgs};
use breccia_command::exit::{Exit, Failure};
use breccia_command::output::write_line;
use breccia_command::units::{parse_duration, show_instant};
use breccia_command::{login, progress};
use clap::{Args, Subcommand};
use serde::Serialize;
use tokio::time::sleep;

const POLL: Duration = Duration::from_millis(100);
/// How long to wait for all nodes to receive a new CA.
const PATIENCE: Duration = Duration::from_secs(30);

/// Arguments of `cert`.
#[derive(Debug, Args)]
pub(crate) struct CertArgs {
    #[command(subcommand)]
    command: CertCommand,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Subcommand)]
enum CertCommand {
    /// Show the fingerprint of the CA, whether nodes use TLS, and when --tls-cert expires
    Status,
    /// Print the CA certificate that clients must trust, in PEM format
    Ca,
    /// Replace the CA and all certificates that it has signed, without downtime
    RotateCa,
}

/// Arguments of `join-token`.
#[derive(Debug, Args)]
pub(crate) struct JoinTokenArgs {
    /// The lifetime of the token
    #[arg(long = "for", value_name = "D", value_parser = parse_duration, default_value = "1h")]
    lasts: Duration,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Serialize)]
struct AuthorityDocument {
    fingerprint: String,
    certificates: String,
    nodes_speak_tls: bool,
    is_rotating: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    certificate_expires_at: Option<i64>,
}

#[derive(Serialize)]
struct JoinTokenDocument {
    token: String,
    addresses: Vec<String>,
    expires_at: i64,
}

/// Shows the CA, or replaces it.
pub(crate) async fn cert(args: CertArgs) -> Result<Exit> {
    let server = args.server.connect().await?;
    let mut told = server.ask(server.authority()).await?;
    let certificate_expires_at = told.certificate_expires_at_micros;
    let expiry = certificate_expires_at.map(expiry_line).unwrap_or_default();
    if told.fingerprint.is_empty() {
        let message = "an open cluster has no CA: create one with `breccia secure mixed` or \
                       `breccia secure required`";
        return Err(Failure::fix(format!("{message}{expiry}")).into());
    }
    // A rotation may have ended since this machine last took part in one.
    if let Err(error) = login::follow_ca(&args.server.server, &told.certificates).await {
        eprintln!("warning: the saved login still trusts the previous CA: {error:#}");
    }
    if matches!(args.command, CertCommand::RotateCa) {
        told = rotate(&args.server.server, told).await?;
        eprintln!("give clients the new CA (`breccia cert ca`) before the next rotation");
    }
    let AuthorityResponse { fingerprint, certificates, nodes_speak_tls, is_rotating, .. } = told;
    let state = match (nodes_speak_tls, is_rotating) {
        (false, _) => "nodes use plain text until all of them have received the CA",
        (true, true) => "nodes use TLS; a rotation of the CA is in progress",
        (true, false) => "nodes use TLS",
    };
    write_line(&match args.command {
        _ if args.server.json => {
            let document = AuthorityDocument {
                fingerprint,
                certificates,
                nodes_speak_tls,
                is_rotating,
                certificate_expires_at,
            };
            serde_json::to_string(&document)?
        }
        CertCommand::Ca => certificates.trim_end().to_owned(),
        CertCommand::Status | CertCommand::RotateCa => {
            format!("CA sha256:{fingerprint}\n{state}{expiry}")
        }
    })?;
    Ok(Exit::Done)
}

/// A further line of output for a node that has its own certificate.
fn expiry_line(micros: i64) -> String {
    let verb = if micros < jiff::Timestamp::now().as_microsecond() { "expired" } else { "expires" };
    let time = show_instant(Timestamp::from_micros(micros));
    format!("\nthis node's certificate (--tls-cert) {verb} at {time}")
}

/// Starts a rotation unless one is in progress, and waits for its end.
async fn rotate(address: &str, before: AuthorityResponse) -> Result<AuthorityResponse> {
    // Reconnect, because the first connection may trust only a CA that this rotation retires.
    let server = Server::connect(address).await?;
    if !before.is_rotating {
        server.ask(server.rotate_authority()).await?;
    }
    // Saved at once, because the rotation continues if this command is interrupted.
    let during = server.ask(server.authority()).await?;
    login::replace_ca(&before.certificates, &during.certificates)?;
    let after = until_rotated(&server).await?;
    login::replace_ca(&during.certificates, &after.certificates)?;
    Ok(after)
}

async fn until_rotated(server: &Server) -> Result<AuthorityResponse, Failure> {
    let (spinner, began) = (progress::spinner("distributing the new CA"), Instant::now());
    let ended = loop {
        match server.ask(server.authority()).await {
            Ok(told) if told.is_rotating && began.elapsed() < PATIENCE => sleep(POLL).await,
            Ok(told) if told.is_rotating => {
                let message = "not every node has the new CA yet. The rotation continues once all \
                               nodes are running: `breccia doctor` shows which one is not. \
                               Afterwards run `breccia cert status` to update the saved login";
                break Err(Failure::new(Exit::Operator, message));
            }
            ended => break ended,
        }
    };
    spinner.finish_and_clear();
    ended
}

/// Creates a join token and prints it.
pub(crate) async fn join_token(args: JoinTokenArgs) -> Result<Exit> {
    let server = args.server.connect().await?;
    let made = server.ask(server.create_join_token(args.lasts)).await?;
    let (token, addresses, expires_at) = (made.token, made.addresses, made.expires_at_micros);
    if args.server.json {
        write_line(&serde_json::to_string(&JoinTokenDocument { token, addresses, expires_at })?)?;
        return Ok(Exit::Done);
    }
    write_line(&token)?;
    let until = show_instant(Timestamp::from_micros(expires_at));
    eprintln!(
        "keep this token secret: until {until}, anyone who has it can join the cluster with \
         `breccia serve --join TOKEN`"
    );
    if addresses.iter().all(|at| at.parse::<SocketAddr>().is_ok_and(|at| at.ip().is_loopback())) {
        eprintln!(
            "only nodes on this machine can join: to accept others, restart this node with --peer \
             IP:7401"
        );
    }
    Ok(Exit::Done)
}
