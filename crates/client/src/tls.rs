//! Verifies the TLS certificates of nodes.

use std::error::Error as _;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use tonic::Status;
use tonic::transport::{self, Certificate, ClientTlsConfig, Endpoint};

/// The timeout of a handshake. The system still accepts connections for a node that hangs.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The certificates with which the client authenticates nodes.
#[derive(Debug, Clone)]
pub(crate) struct Trust {
    config: ClientTlsConfig,
    verifier: Option<Arc<Verifier>>,
}

impl Trust {
    /// Trusts the system's certificates.
    pub(crate) fn of_system() -> Self {
        Self { config: ClientTlsConfig::new().with_native_roots(), verifier: None }
    }

    /// Trusts these certificates. If they cannot be parsed, tonic reports that when it connects.
    pub(crate) fn of_pem(pem: &[u8]) -> Self {
        let (config, verifier) = (ClientTlsConfig::new(), Verifier::new(pem).map(Arc::new));
        match verifier {
            Some(_) => Self { config, verifier },
            None => Self { config: config.ca_certificate(Certificate::from_pem(pem)), verifier },
        }
    }

    /// Makes an endpoint use TLS.
    pub(crate) fn apply(&self, endpoint: Endpoint) -> Result<Endpoint, transport::Error> {
        let config = self.config.clone().timeout(HANDSHAKE_TIMEOUT);
        match self.verifier.clone() {
            Some(verifier) => endpoint.tls_config_with_verifier(config, verifier),
            None => endpoint.tls_config(config),
        }
    }
}

/// Verifies as rustls does, but also accepts a node that presents one of the trusted certificates
/// itself, although that is marked as a CA or names no host: `openssl req -x509` makes such
/// certificates. This trusts no additional party, since the holder of a trusted key can issue a
/// certificate for any host.
#[derive(Debug)]
struct Verifier {
    trusted: Vec<CertificateDer<'static>>,
    standard: Arc<WebPkiServerVerifier>,
}

impl Verifier {
    fn new(pem: &[u8]) -> Option<Self> {
        let trusted: Vec<_> = CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>().ok()?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        let provider = CryptoProvider::get_default().cloned();
        let provider = provider.unwrap_or_else(|| Arc::new(aws_lc_rs::default_provider()));
        let standard = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider);
        Some(Self { trusted, standard: standard.build().ok()? })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self.standard.verify_server_cert(certificate, issuers, name, ocsp, now);
        // The dates are checked before either of these faults is reported.
        let is_excused = verified.as_ref().is_err_and(|error| is_ca(error) || has_no_names(error));
        if !is_excused || !self.trusted.iter().any(|trusted| trusted == certificate) {
            return verified;
        }
        match verify_server_name(&ParsedCertificate::try_from(certificate)?, name) {
            Err(error) if !has_no_names(&error) => Err(error),
            _ => Ok(ServerCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}

/// A fault, followed by the command that avoids it.
macro_rules! reissue {
    ($fault:literal) => {
        concat!(
            $fault,
            "; create a new one for --tls-cert with `openssl req -x509 -key tls.key -days 365 \
             -subj /CN=HOST -addext subjectAltName=DNS:HOST -addext basicConstraints=CA:FALSE \
             -out tls.pem` (write IP:ADDRESS for an address; add `-CA ca.pem -CAkey ca.key` to \
             sign it with your CA)"
        )
    };
}

/// Returns advice if a connection failed because of the kind of the node's certificate.
pub(crate) fn certificate_advice(status: &Status) -> Option<&'static str> {
    let mut causes = std::iter::successors(status.source(), |&error| error.source());
    let error: &Error =
        causes.find_map(|cause| cause.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref())?;
    if is_ca(error) {
        Some(reissue!("the node's certificate is marked as a CA, but is not a trusted certificate"))
    } else if has_no_names(error) {
        Some(reissue!("the node's certificate has no subjectAltName"))
    } else if is_fault(error, "UnsupportedCertVersion") {
        Some(reissue!("the node's certificate is X.509 version 1"))
    } else {
        None
    }
}

fn is_ca(error: &Error) -> bool {
    is_fault(error, "CaUsedAsEndEntity")
}

fn has_no_names(error: &Error) -> bool {
    matches!(
        error,
        Error::InvalidCertificate(CertificateError::NotValidForNameContext { presented, .. })
            if presented.is_empty()
    )
}

/// Whether this is an error of webpki for which rustls has no variant.
fn is_fault(error: &Error, name: &str) -> bool {
    matches!(
        error,
        Error::InvalidCertificate(CertificateError::Other(fault)) if fault.to_string() == name
    )
}
