//! `probe`: the health check of a load balancer, for an image that has no other HTTP client.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use breccia_command::exit::Exit;
use breccia_command::output::{write_json, write_line};
use clap::Args;
use futures::future::join_all;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{self, WebPkiSupportedAlgorithms, aws_lc_rs};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use serde::Serialize;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const STATUS_LINE_BYTES_MAX: u64 = 256;

/// Arguments of `probe`.
#[derive(Debug, Args)]
#[command(after_help = "\
Requests /health/serving from each node over TLS, and exits with code 1 unless all are serving. \
Like a probe of Kubernetes, the command sends no credentials and does not verify certificates.")]
pub(crate) struct ProbeArgs {
    /// The HTTP addresses of the nodes
    #[arg(required = true, value_name = "HOST:PORT")]
    nodes: Vec<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct NodeReport {
    node: String,
    /// Why the node is not serving, if it is not.
    problem: Option<String>,
}

/// Exits with 0 if every node is serving, and otherwise with 1.
pub(crate) async fn run(args: ProbeArgs) -> Result<Exit> {
    let connector = connector()?;
    let reports = join_all(args.nodes.into_iter().map(|node| report(&connector, node))).await;
    if args.json {
        write_json(&reports)?;
    } else {
        for NodeReport { node, problem } in &reports {
            match problem {
                None => write_line(&format!("{node} is serving"))?,
                Some(problem) => write_line(&format!("{node} is not serving: {problem}"))?,
            }
        }
    }
    let all_serve = reports.iter().all(|report| report.problem.is_none());
    Ok(if all_serve { Exit::Done } else { Exit::Negative })
}

fn connector() -> Result<TlsConnector> {
    let provider = aws_lc_rs::default_provider();
    let verifier = AnyCertificate(provider.signature_verification_algorithms);
    let config = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    Ok(TlsConnector::from(Arc::new(config)))
}

async fn report(connector: &TlsConnector, node: String) -> NodeReport {
    let checked = timeout(RESPONSE_TIMEOUT, check(connector, &node)).await;
    let checked = checked.unwrap_or_else(|_| Err(anyhow!("it did not respond in time")));
    NodeReport { node, problem: checked.err().map(|error| format!("{error:#}")) }
}

async fn check(connector: &TlsConnector, node: &str) -> Result<()> {
    let stream = TcpStream::connect(node).await.context("cannot connect")?;
    let name = ServerName::from(stream.peer_addr()?.ip());
    let mut stream = connector
        .connect(name, stream)
        .await
        .context("cannot start TLS, which only secured nodes offer")?;
    let request = format!("GET /health/serving HTTP/1.1\r\nHost: {node}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut line = String::new();
    BufReader::new(stream.take(STATUS_LINE_BYTES_MAX)).read_line(&mut line).await?;
    ensure!(line.split(' ').nth(1) == Some("200"), "it responded with {:?}", line.trim_end());
    Ok(())
}

/// Accepts every certificate, because a probe has no access to the CA and sends nothing secret.
#[derive(Debug)]
struct AnyCertificate(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _issuers: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
