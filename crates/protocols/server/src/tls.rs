//! Loads and reloads the TLS certificate that is presented to clients.

use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use breccia_node::{CertificateSource, CertificateStatus, Certificates, Node};
use parking_lot::Mutex;
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{NoServerSessionStorage, ParsedCertificate};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError as Invalid, RootCertStore, ServerConfig};
use thiserror::Error;
use tokio_rustls::TlsAcceptor;

/// How often the files are checked for changes.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// How long before a certificate expires a warning is logged.
const WARNED_BEFORE: Duration = Duration::from_secs(14 * 24 * 60 * 60);

/// How to replace a certificate that clients reject.
const REISSUE: &str = "create a new one with `openssl req -x509 -key tls.key -days 365 \
    -subj /CN=HOST -addext subjectAltName=DNS:HOST -addext basicConstraints=CA:FALSE \
    -out tls.pem` (write IP:ADDRESS for an address; add `-CA ca.pem -CAkey ca.key` to sign it \
    with your CA)";

/// A certificate and its key, from two PEM files that are reloaded when they change. A reload does
/// not affect open connections.
#[derive(Debug, Clone)]
pub struct Certificate(Arc<Files>);

#[derive(Debug)]
struct Files {
    certificate: PathBuf,
    key: PathBuf,
    now: Mutex<Now>,
}

#[derive(Debug)]
struct Now {
    /// The contents from which `shown` was parsed.
    read: Pair,
    shown: Arc<CertifiedKey>,
    /// Why the last reload failed, if it did.
    failure: Option<String>,
}

#[derive(PartialEq, Eq)]
struct Pair {
    certificate: Vec<u8>,
    key: Vec<u8>,
}

/// Omits the contents, so that the key never appears in logs.
impl std::fmt::Debug for Pair {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pair").finish_non_exhaustive()
    }
}

/// Why a certificate cannot be used.
#[derive(Debug, Error)]
pub enum CertificateError {
    /// A file cannot be read.
    #[error("cannot read {path}")]
    Read {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// A file does not contain the expected PEM data.
    #[error("{path} has no {wanted} in PEM format")]
    Pem {
        /// The file.
        path: PathBuf,
        /// The expected kind of data.
        wanted: &'static str,
    },
    /// The certificate has expired, so clients would reject it.
    #[error("{path} has expired according to this machine's clock: renew it")]
    Expired {
        /// The file.
        path: PathBuf,
    },
    /// The certificate and the key do not match, or are of an unsupported type.
    #[error("{certificate} and {key} cannot be used together")]
    Pair {
        /// The certificate file.
        certificate: PathBuf,
        /// The key file.
        key: PathBuf,
        /// The error from rustls.
        source: rustls::Error,
    },
}

impl Certificate {
    /// Reads a certificate, followed by those of its issuers, and its key.
    ///
    /// # Errors
    /// [`CertificateError`].
    pub fn read(certificate: &Path, key: &Path) -> Result<Self, CertificateError> {
        let read = Pair::read(certificate, key)?;
        let shown = Arc::new(read.parse(certificate, key)?);
        let now = Mutex::new(Now { read, shown, failure: None });
        Ok(Self(Arc::new(Files { certificate: certificate.into(), key: key.into(), now })))
    }

    /// Reloads the files whenever they change, and never returns. Invalid contents, such as a new
    /// certificate with the old key, are ignored.
    pub async fn follow(self) {
        let mut told = None;
        loop {
            let warning = self.warning();
            if let Some(warning) = warning.as_ref().filter(|_| told != warning) {
                tracing::warn!(path = %self.0.certificate.display(), "the certificate {warning}");
            }
            told = warning;
            tokio::time::sleep(LOOK_EVERY).await;
            let again = self.clone();
            let looked = tokio::task::spawn_blocking(move || again.look()).await;
            match looked {
                Ok(Ok(true)) => tracing::info!("reloaded the certificate for new connections"),
                Ok(Err(error)) => {
                    let previous = self.0.now.lock().failure.replace(error.to_string());
                    if previous != Some(error.to_string()) {
                        let error: &dyn std::error::Error = &error;
                        tracing::warn!(error, "cannot reload the certificate; keeping the old one");
                    }
                }
                Ok(Ok(false)) | Err(_) => {}
            }
        }
    }

    /// Reloads the files, and returns whether the certificate was replaced.
    fn look(&self) -> Result<bool, CertificateError> {
        let Files { certificate, key, now } = &*self.0;
        let read = Pair::read(certificate, key)?;
        if now.lock().read == read {
            now.lock().failure = None;
            return Ok(false);
        }
        let shown = Arc::new(read.parse(certificate, key)?);
        *now.lock() = Now { read, shown, failure: None };
        Ok(true)
    }

    /// Why clients may reject the certificate, now or soon.
    fn warning(&self) -> Option<String> {
        let shown = self.shown();
        match (fault_after(&shown, Duration::ZERO)?, fault_after(&shown, WARNED_BEFORE)?) {
            (Invalid::ExpiredContext { .. }, _) => Some("has expired: renew it".to_owned()),
            (Invalid::NotValidYetContext { .. }, _) => {
                Some("is not valid yet: check the clock".to_owned())
            }
            (_, Invalid::ExpiredContext { .. }) => {
                Some("expires within 14 days: renew it".to_owned())
            }
            _ if has_no_names(&shown) => {
                Some(format!("has no subjectAltName, so many clients reject it: {REISSUE}"))
            }
            _ => None,
        }
    }

    pub(crate) fn shown(&self) -> Arc<CertifiedKey> {
        Arc::clone(&self.0.now.lock().shown)
    }

    /// Includes the certificate in the node's findings and metrics.
    pub(crate) fn report_to(&self, node: &Node) {
        Certificates::of(node).watch(Arc::<Files>::downgrade(&self.0));
    }
}

impl CertificateSource for Files {
    fn status(&self) -> Option<CertificateStatus> {
        let now = self.now.lock();
        let (own, issuers) = now.shown.cert.split_first()?;
        Some(CertificateStatus {
            not_before: violated_date(own, Duration::ZERO).unwrap_or(0),
            not_after: violated_date(own, Duration::MAX)?,
            issuers_not_after: issuers
                .iter()
                .filter_map(|it| violated_date(it, Duration::MAX))
                .min(),
            reload_failure: now.failure.clone(),
        })
    }
}

/// The start or end of a certificate's validity that excludes a time, in seconds since 1970. rustls
/// reveals these dates only in its errors.
fn violated_date(certificate: &CertificateDer<'_>, since_1970: Duration) -> Option<i64> {
    match fault_at(certificate, since_1970)? {
        Invalid::NotValidYetContext { not_before: date, .. }
        | Invalid::ExpiredContext { not_after: date, .. } => date.as_secs().try_into().ok(),
        _ => None,
    }
}

/// The result of [`fault_at`] for the node's own certificate, `time` from now.
fn fault_after(shown: &CertifiedKey, time: Duration) -> Option<Invalid> {
    fault_at(shown.cert.first()?, Duration::from_secs(UnixTime::now().as_secs()) + time)
}

/// The error that a client without any trusted roots would report at a time. Such a client checks
/// the dates first.
fn fault_at(certificate: &CertificateDer<'_>, since_1970: Duration) -> Option<Invalid> {
    let own = ParsedCertificate::try_from(certificate).ok()?;
    let at = UnixTime::since_unix_epoch(since_1970);
    match verify_server_cert_signed_by_trust_anchor(&own, &RootCertStore::empty(), &[], at, &[]) {
        Err(rustls::Error::InvalidCertificate(fault)) => Some(fault),
        _ => None,
    }
}

/// Whether the certificate names no host or address except in its subject, which many clients
/// ignore.
fn has_no_names(shown: &CertifiedKey) -> bool {
    let own = shown.cert.first().and_then(|own| ParsedCertificate::try_from(own).ok());
    let any = ServerName::from(Ipv4Addr::UNSPECIFIED);
    matches!(
        own.map(|own| verify_server_name(&own, &any)),
        Some(Err(rustls::Error::InvalidCertificate(Invalid::NotValidForNameContext { presented, .. })))
            if presented.is_empty()
    )
}

/// Whether a certificate is X.509 version 1, which rustls cannot parse. rustls has no variant for
/// this error.
fn is_version_1(certificate: &CertificateDer<'_>) -> bool {
    matches!(
        ParsedCertificate::try_from(certificate),
        Err(rustls::Error::InvalidCertificate(Invalid::Other(fault)))
            if fault.to_string() == "UnsupportedCertVersion"
    )
}

/// Builds the acceptor for one connection, which offers these ALPN protocols.
pub(crate) fn acceptor(
    shown: Arc<CertifiedKey>,
    protocols: &[&[u8]],
) -> Result<TlsAcceptor, rustls::Error> {
    let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()));
    let config = config.with_safe_default_protocol_versions()?.with_no_client_auth();
    let mut config = config.with_cert_resolver(Arc::new(SingleCertAndKey::from(shown)));
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
    // Sessions are never resumed, so each client sees the current certificate.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(TlsAcceptor::from(Arc::new(config)))
}

impl Pair {
    fn read(certificate: &Path, key: &Path) -> Result<Self, CertificateError> {
        let read = |path: &Path| {
            let failed = |source| CertificateError::Read { path: path.to_owned(), source };
            std::fs::read(path).map_err(failed)
        };
        Ok(Self { certificate: read(certificate)?, key: read(key)? })
    }

    fn parse(&self, certificate: &Path, key: &Path) -> Result<CertifiedKey, CertificateError> {
        let no = |path: &Path, wanted| CertificateError::Pem { path: path.to_owned(), wanted };
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&self.certificate).collect();
        let chain = chain.ok().filter(|chain| !chain.is_empty());
        let chain = chain.ok_or_else(|| no(certificate, "certificate"))?;
        let unsupported = |path: &Path, reason: String| CertificateError::Read {
            path: path.to_owned(),
            source: io::Error::new(io::ErrorKind::InvalidData, reason),
        };
        if chain.first().is_some_and(is_version_1) {
            let reason = "it is an X.509 version 1 certificate, which has no subjectAltName";
            return Err(unsupported(certificate, format!("{reason}; {REISSUE}")));
        }
        let private = PrivateKeyDer::from_pem_slice(&self.key).map_err(|_| {
            if !String::from_utf8_lossy(&self.key).contains("ENCRYPTED") {
                return no(key, "private key");
            }
            let command = format!("openssl pkey -in {} -out plain.key", key.display());
            unsupported(key, format!("the key is encrypted; decrypt it with `{command}`"))
        })?;
        let shown = CertifiedKey::from_der(chain, private, &aws_lc_rs::default_provider())
            .map_err(|source| CertificateError::Pair {
                certificate: certificate.into(),
                key: key.into(),
                source,
            })?;
        match fault_after(&shown, Duration::ZERO) {
            Some(Invalid::ExpiredContext { .. }) => {
                Err(CertificateError::Expired { path: certificate.into() })
            }
            _ => Ok(shown),
        }
    }
}
