//! TLS and plain text on one port, for HTTP and for Redis alike.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use breccia_server::{Certificate, resp};
use rcgen::{CertifiedKey, generate_simple_self_signed};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;

use crate::support::{PATIENCE, Running, head};

/// The files of a certificate.
struct Files {
    folder: TempDir,
}

impl Files {
    fn new() -> Self {
        Self { folder: TempDir::new().expect("a folder") }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Makes a certificate and writes it, but its key only if it is told to.
    fn write(&self, with_key: bool) -> CertificateDer<'static> {
        let made =
            generate_simple_self_signed(vec!["localhost".to_owned()]).expect("a certificate");
        let CertifiedKey { cert, signing_key } = made;
        fs::write(self.path("tls.pem"), cert.pem()).expect("written");
        if with_key {
            fs::write(self.path("tls.key"), signing_key.serialize_pem()).expect("written");
        }
        cert.der().clone()
    }

    fn read(&self) -> Certificate {
        Certificate::read(&self.path("tls.pem"), &self.path("tls.key")).expect("they fit")
    }
}

async fn connect(
    address: SocketAddr,
    trusted: &CertificateDer<'static>,
) -> std::io::Result<TlsStream<TcpStream>> {
    let mut roots = RootCertStore::empty();
    roots.add(trusted.clone()).expect("a certificate");
    let provider = Arc::new(aws_lc_rs::default_provider());
    let versions =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = versions.expect("versions").with_root_certificates(roots).with_no_client_auth();
    let name = ServerName::try_from("localhost").expect("a name");
    let stream = TcpStream::connect(address).await?;
    TlsConnector::from(Arc::new(config)).connect(name, stream).await
}

async fn ask<S: AsyncReadExt + AsyncWriteExt + Unpin>(mut stream: S, request: &str) -> String {
    stream.write_all(request.as_bytes()).await.expect("sent");
    let mut answer = vec![0; 32];
    let read = timeout(PATIENCE, stream.read(&mut answer)).await.expect("an answer in time");
    answer.truncate(read.expect("an answer"));
    String::from_utf8(answer).expect("text")
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_speak_tls_or_plain_text_on_one_port() {
    let files = Files::new();
    let trusted = files.write(true);
    let tls = Some(files.read());
    let server =
        Running::start_with(|config| breccia_server::http::Config { tls: tls.clone(), ..config })
            .await;
    let live = head("GET", "/health/live", &[]) + "\r\n";
    let over_tls = connect(server.address, &trusted).await.expect("agreed");
    assert!(ask(over_tls, &live).await.starts_with("HTTP/1.1 200"));
    assert_eq!(server.get("/health/live").await.status, 200);

    let config = resp::Config { tls, ..resp::Config::new(([127, 0, 0, 1], 0).into()) };
    let front = resp::Server::bind(server.node.clone(), config).await.expect("a free port");
    let (address, stop) = (front.local_addr(), CancellationToken::new());
    let running = tokio::spawn(front.run(stop.clone()));
    assert_eq!(
        ask(connect(address, &trusted).await.expect("agreed"), "PING\r\n").await,
        "+PONG\r\n"
    );
    assert_eq!(
        ask(TcpStream::connect(address).await.expect("open"), "PING\r\n").await,
        "+PONG\r\n"
    );
    // More than fits into one record, or into the buffers of a socket.
    let mut large = connect(address, &trusted).await.expect("agreed");
    let value = "v".repeat(8 << 20);
    large
        .write_all(format!("*2\r\n$4\r\nECHO\r\n${}\r\n{value}\r\n", value.len()).as_bytes())
        .await
        .expect("sent");
    // TLS keeps back what the socket did not take at once.
    large.flush().await.expect("sent");
    let mut echo = vec![0; value.len() + 12];
    timeout(PATIENCE, large.read_exact(&mut echo)).await.expect("in time").expect("an echo");
    assert!(echo.ends_with(b"vvv\r\n"));
    stop.cancel();
    running.await.expect("no panic").expect("ended");
}

#[tokio::test(flavor = "multi_thread")]
async fn who_says_nothing_or_trusts_nobody_disturbs_no_other() {
    let files = Files::new();
    let trusted = files.write(true);
    let tls = Some(files.read());
    let server = Running::start_with(|config| breccia_server::http::Config { tls, ..config }).await;
    let mut silent = TcpStream::connect(server.address).await.expect("open");
    silent.write_all(&[0x16, 3, 1]).await.expect("sent");
    let stranger = Files::new().write(true);
    assert!(connect(server.address, &stranger).await.is_err(), "another certificate is trusted");
    let live = head("GET", "/health/live", &[]) + "\r\n";
    let stream = connect(server.address, &trusted).await.expect("agreed");
    assert!(ask(stream, &live).await.starts_with("HTTP/1.1 200"));
    let mut rest = Vec::new();
    let ended = timeout(PATIENCE, silent.read_to_end(&mut rest)).await;
    assert!(ended.is_ok(), "a handshake that does not go on has an end");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_is_replaced_without_a_restart_but_never_by_half_of_a_pair() {
    let files = Files::new();
    let first = files.write(true);
    let certificate = files.read();
    let following = tokio::spawn(certificate.clone().follow());
    let tls = Some(certificate);
    let server = Running::start_with(|config| breccia_server::http::Config { tls, ..config }).await;
    files.write(false);
    sleep(Duration::from_secs(6)).await;
    connect(server.address, &first)
        .await
        .expect("the new certificate has no key: the first is shown");
    let second = files.write(true);
    let replaced = async {
        while connect(server.address, &second).await.is_err() {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(PATIENCE, replaced).await.expect("the new one is shown soon");
    following.abort();
}

#[test]
fn what_cannot_be_shown_is_named() {
    let files = Files::new();
    let read = || Certificate::read(&files.path("tls.pem"), &files.path("tls.key"));
    let said = |wanted: &str| {
        let error = read().expect_err("not of use").to_string();
        assert!(error.contains(wanted), "{error}");
    };
    said("cannot read");
    let (key, mut params) =
        (rcgen::KeyPair::generate().expect("a key"), rcgen::CertificateParams::default());
    params.not_after = rcgen::date_time_ymd(2020, 1, 1);
    params.is_ca = rcgen::IsCa::ExplicitNoCa;
    fs::write(files.path("tls.pem"), params.self_signed(&key).expect("signed").pem())
        .expect("written");
    fs::write(files.path("tls.key"), key.serialize_pem()).expect("written");
    said("tls.pem has expired");
    files.write(true);
    files.write(false);
    said("cannot be used together");
    fs::write(files.path("tls.key"), "").expect("written");
    said("tls.key has no private key in PEM format");
    fs::write(files.path("tls.pem"), "thesis").expect("written");
    said("tls.pem has no certificate in PEM format");
}

/// `openssl x509 -req` makes a version 1 certificate, and `openssl req` encrypts the key.
#[test]
fn what_openssl_makes_by_default_is_rejected_with_the_command_to_run() {
    let files = Files::new();
    let reason = || {
        let error = Certificate::read(&files.path("tls.pem"), &files.path("tls.key"));
        format!("{:#}", anyhow::Error::from(error.expect_err("unsupported")))
    };
    files.write(true);
    let encrypted =
        "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n";
    fs::write(files.path("tls.key"), encrypted).expect("written");
    assert!(reason().contains("openssl pkey -in"), "{}", reason());
    files.write(true);
    fs::write(files.path("tls.pem"), VERSION_1).expect("written");
    assert!(reason().contains("version 1") && reason().contains("openssl req"), "{}", reason());
}

const VERSION_1: &str = "\
-----BEGIN CERTIFICATE-----
MIIBJDCBywIUTz5KX6CLs0KCC0IzCl7+VVWrvo0wCgYIKoZIzj0EAwIwFDESMBAG
A1UEAwwJbG9jYWxob3N0MCAXDTI2MTIyNjA0MjcwOFoYDzIxMjYxMjAyMDQyNzA4
WjAUMRIwEAYDVQQDDAlsb2NhbGhvc3QwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNC
AAT2OVlqhFAhJjgAUeLFWicwxcuQgXng5aJAUdaTlb76YGMx82SW1G8W2VxqK41i
dGpqsFmpVRQKUqtkcvwuJKV7MAoGCCqGSM49BAMCA0gAMEUCICIkbCitA6eAoNxJ
RRUFt6cXDGfIDuNwshlv01LXN4+DAiEAmbWhHjd0MH6XnvBHAHY6wMGTZZP9l0fs
IFlvc1yHe5I=
-----END CERTIFICATE-----
";
