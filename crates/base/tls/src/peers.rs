//! Mutual TLS between nodes: each presents a certificate with its own name, and verifies the
//! other's.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use breccia_types::{AuthorityId, ClusterId, NodeId};
use rcgen::SanType;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{CertificateDer, DnsName, ServerName, UnixTime};
use rustls::server::{Acceptor, ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::time_provider::TimeProvider;
use rustls::version::TLS13;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore,
    ServerConfig, SignatureScheme,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{LazyConfigAcceptor, TlsConnector, TlsStream};

use crate::authority::{KeyError, Validity, id_of, unusable};
use crate::keyring::Keyring;

/// An additional name in every node's certificate, for connections to a node whose id is not known
/// yet.
const ANY_NODE: &str = "node.breccia.internal";
/// The first byte of a TLS connection.
pub const FIRST_BYTE: u8 = 0x16;

/// A node's TLS configuration for outgoing and incoming peer connections.
#[derive(Clone)]
pub struct PeerTls {
    dial: TlsConnector,
    /// The server configuration, or `None` if the node has no certificate.
    accept: Option<Arc<ServerConfig>>,
    verifier: Arc<dyn ServerCertVerifier>,
}

/// The identity of a node in its certificate.
pub type Named = (ClusterId, NodeId);

impl PeerTls {
    /// Creates the configuration for a node that has its cluster's keys, with a newly issued
    /// certificate.
    ///
    /// # Errors
    /// [`KeyError::Unusable`].
    pub fn of_member(keyring: &Keyring, node: NodeId) -> Result<Self, KeyError> {
        let names = [name_of((keyring.cluster(), node)), ANY_NODE.to_owned()];
        let names = names.map(|name| name.try_into().map(SanType::DnsName));
        let names = names.into_iter().collect::<Result<_, _>>()?;
        let signer = keyring.signer()?;
        let mut own = signer.certify(names, Validity::ALWAYS)?;
        // A joining node knows only the digest of an authority, and needs its certificate. A join
        // token from the first step of a rotation names the authority that signed then.
        own.cert.push(signer.certificate.clone());
        own.cert.extend(signer.before.clone());
        let own = Arc::new(own);
        let mut trusted = RootCertStore::empty();
        for authority in keyring.authorities() {
            trusted.add(authority.certificate.clone()).map_err(|error| unusable(&error))?;
        }
        let (trusted, provider) = (Arc::new(trusted), Arc::new(default_provider()));
        let verifier = WebPkiServerVerifier::builder_with_provider(
            Arc::clone(&trusted),
            Arc::clone(&provider),
        );
        let of_nodes = verifier.build().map_err(|error| unusable(&error))?;
        let dial = dialing(of_nodes.clone(), Some(&own))?;
        // A peer without a certificate may present a join token instead.
        let verifier = WebPkiClientVerifier::builder_with_provider(trusted, Arc::clone(&provider));
        let verifier =
            verifier.allow_unauthenticated().build().map_err(|error| unusable(&error))?;
        let accept = ServerConfig::builder_with_details(provider, Arc::new(AnyTime));
        let accept = accept.with_protocol_versions(&[&TLS13]).map_err(|error| unusable(&error))?;
        let accept = accept.with_client_cert_verifier(verifier);
        let mut accept = accept.with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
        accept.send_tls13_tickets = 0;
        Ok(Self { dial, accept: Some(Arc::new(accept)), verifier: of_nodes })
    }

    /// Creates the configuration for a node without keys, which trusts only nodes that `authority`
    /// has certified.
    ///
    /// # Errors
    /// [`KeyError::Unusable`].
    pub fn of_guest(authority: AuthorityId) -> Result<Self, KeyError> {
        let verifier = Arc::new(Pinned { authority, provider: Arc::new(default_provider()) });
        Ok(Self { dial: dialing(verifier.clone(), None)?, accept: None, verifier })
    }

    /// Whether a node's certificate, followed by those of its issuers, would be accepted now.
    #[must_use]
    pub fn trusts(&self, chain: &[CertificateDer<'_>]) -> bool {
        let verify = || {
            let (name, now) = (ServerName::try_from(ANY_NODE).ok()?, AnyTime.current_time()?);
            let (own, issuers) = chain.split_first()?;
            self.verifier.verify_server_cert(own, issuers, &name, &[], now).ok()
        };
        verify().is_some()
    }

    /// Performs the client side of the handshake with the node `to`, or with any node of the
    /// cluster if `to` is `None`.
    ///
    /// # Errors
    /// The error that ended the handshake. [`describe`] explains TLS errors.
    pub async fn dial<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        socket: S,
        to: Option<Named>,
    ) -> io::Result<TlsStream<S>> {
        let name = to.map_or_else(|| ANY_NODE.to_owned(), name_of);
        let name = DnsName::try_from(name).map_err(io::Error::other)?;
        let connected = self.dial.connect(ServerName::DnsName(name), socket).await?;
        Ok(TlsStream::Client(connected))
    }
}

/// Performs the server side of the handshake. Calls `asked` with the node that the peer wants to
/// reach, even if this node has no certificate.
///
/// # Errors
/// The error that ended the handshake.
pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
    tls: Option<&PeerTls>,
    socket: S,
    asked: impl FnOnce(Named),
) -> io::Result<TlsStream<S>> {
    let begun = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
    if let Some(named) = begun.client_hello().server_name().and_then(read_name) {
        asked(named);
    }
    let config = tls.and_then(|tls| tls.accept.clone());
    let config = config.ok_or_else(|| io::Error::other("this node has no keys yet"))?;
    Ok(TlsStream::Server(begun.into_stream(config).await?))
}

/// The certificate chain that the peer authenticated with. Empty for a peer without keys.
#[must_use]
pub fn shown<S>(stream: &TlsStream<S>) -> Vec<CertificateDer<'static>> {
    let (_, state) = stream.get_ref();
    state.peer_certificates().unwrap_or_default().to_vec()
}

/// Whether a certificate names the given node.
#[must_use]
pub fn is_of(certificate: &CertificateDer<'_>, node: Named) -> bool {
    let name = ServerName::try_from(name_of(node));
    let parsed = ParsedCertificate::try_from(certificate);
    name.is_ok_and(|name| parsed.is_ok_and(|parsed| verify_server_name(&parsed, &name).is_ok()))
}

/// Explains a failed handshake. Returns `None` if `error` is not a TLS error.
#[must_use]
pub fn describe(error: &io::Error) -> Option<String> {
    let error: &Error = error.get_ref()?.downcast_ref()?;
    let said = match error {
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "the peer belongs to another cluster, or the cluster's CA has been rotated"
        }
        Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        ) => "a different node is at this address",
        Error::AlertReceived(AlertDescription::UnknownCA | AlertDescription::DecryptError) => {
            "the peer rejected this node's certificate: the peer belongs to another cluster, or \
             the cluster's CA has been rotated"
        }
        error => return Some(format!("TLS failed: {error}")),
    };
    Some(said.to_owned())
}

fn dialing(
    verifier: Arc<dyn ServerCertVerifier>,
    own: Option<&Arc<CertifiedKey>>,
) -> Result<TlsConnector, KeyError> {
    let provider = Arc::new(default_provider());
    let config = ClientConfig::builder_with_details(provider, Arc::new(AnyTime));
    let config = config.with_protocol_versions(&[&TLS13]).map_err(|error| unusable(&error))?;
    let config = config.dangerous().with_custom_certificate_verifier(verifier);
    let mut config = match own {
        Some(own) => {
            config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(own))))
        }
        None => config.with_no_client_auth(),
    };
    // A resumed session would let a peer that authenticated with replaced keys reconnect.
    config.resumption = Resumption::disabled();
    Ok(TlsConnector::from(Arc::new(config)))
}

fn name_of((cluster, node): Named) -> String {
    format!("n{:016x}.{cluster}.breccia.internal", node.get())
}

fn read_name(name: &str) -> Option<Named> {
    let (node, cluster) = name.strip_suffix(".breccia.internal")?.split_once('.')?;
    let node = u64::from_str_radix(node.strip_prefix('n')?, 16).ok()?;
    Some((ClusterId::parse(cluster)?, NodeId::new(node)))
}

/// A fixed time at which node certificates are valid, so that a node with a wrong clock can connect
/// and learn the correct time.
#[derive(Debug)]
struct AnyTime;

impl TimeProvider for AnyTime {
    fn current_time(&self) -> Option<UnixTime> {
        let middle = Validity::ALWAYS.from.midpoint(Validity::ALWAYS.until);
        Some(UnixTime::since_unix_epoch(Duration::from_secs(middle)))
    }
}

/// Trusts peers that are certified by one CA, whose certificate they present with their own.
struct Pinned {
    authority: AuthorityId,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let authority = issuers.iter().find(|issuer| id_of(issuer) == self.authority);
        let authority = authority.ok_or(CertificateError::UnknownIssuer)?;
        let mut trusted = RootCertStore::empty();
        trusted.add(authority.clone().into_owned())?;
        let provider = Arc::clone(&self.provider);
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(trusted), provider);
        let verifier = verifier.build().map_err(|error| Error::General(error.to_string()))?;
        verifier.verify_server_cert(certificate, issuers, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("connections between nodes require TLS 1.3".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

impl fmt::Debug for Pinned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pinned").field("authority", &self.authority).finish_non_exhaustive()
    }
}

impl fmt::Debug for PeerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerTls").field("accepts", &self.accept.is_some()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId::new(0xfedc_ba98_7654_3210);

    fn keyring() -> Keyring {
        Keyring::new(ClusterId::new([0xab; 16])).expect("keys")
    }

    /// What both sides say in the end, the dialing one first, and for whom was asked.
    async fn meet(
        dialing: &PeerTls,
        accepting: Option<&PeerTls>,
        to: Option<Named>,
    ) -> (Option<String>, Option<String>, Option<Named>) {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let (here, there) = tokio::io::duplex(1 << 16);
        let mut asked = None;
        let dialed = async {
            let mut stream = dialing.dial(here, to).await?;
            // A certificate that is refused shows at the first answer.
            stream.write_all(b"?").await?;
            stream.read_u8().await
        };
        let accepted = async {
            let mut stream = accept(accepting, there, |named| asked = Some(named)).await?;
            let _question = stream.read_u8().await?;
            stream.write_all(b"!").await?;
            stream.flush().await
        };
        let (dialed, accepted) = tokio::join!(dialed, accepted);
        let said = |error: io::Error| describe(&error).unwrap_or_else(|| error.to_string());
        (dialed.err().map(said), accepted.err().map(said), asked)
    }

    #[tokio::test]
    async fn nodes_of_one_cluster_know_each_other_and_nobody_else() {
        let keyring = keyring();
        let node = (keyring.cluster(), NODE);
        let of = |keyring: &Keyring, node| PeerTls::of_member(keyring, node).expect("keys");
        let (here, there) = (of(&keyring, NodeId::new(1)), of(&keyring, NODE));
        assert_eq!(meet(&here, Some(&there), None).await, (None, None, None));
        assert_eq!(meet(&here, Some(&there), Some(node)).await, (None, None, Some(node)));
        let other = (keyring.cluster(), NodeId::new(2));
        let (dialed, ..) = meet(&here, Some(&there), Some(other)).await;
        assert_eq!(dialed.as_deref(), Some("a different node is at this address"));
        // Of the same cluster's name, even.
        let stranger = of(&self::keyring(), NodeId::new(1));
        for (dialing, accepting) in [(&here, &stranger), (&stranger, &here)] {
            let (dialed, accepted, _) = meet(dialing, Some(accepting), None).await;
            assert!(dialed.is_some_and(|said| said.contains("another cluster")));
            assert!(accepted.is_some());
        }
        let (_, accepted, asked) = meet(&here, None, Some(node)).await;
        assert_eq!((accepted.as_deref(), asked), (Some("this node has no keys yet"), Some(node)));
    }

    #[tokio::test]
    async fn a_guest_knows_the_cluster_by_its_authority() {
        let (old, other) = (keyring(), keyring());
        let new = old.with_successor().expect("keys");
        let [first, second] = new.ids()[..] else { panic!("two") };
        let there = PeerTls::of_member(&new, NODE).expect("keys");
        let guest = |authority| PeerTls::of_guest(authority).expect("a guest");
        assert_eq!(meet(&guest(first), Some(&there), None).await.0, None);
        for foreign in [second, other.signing()] {
            let (dialed, ..) = meet(&guest(foreign), Some(&there), None).await;
            assert!(dialed.is_some_and(|said| said.contains("another cluster")));
        }
    }

    #[test]
    fn a_certificate_names_one_node_of_one_cluster() {
        let keyring = keyring();
        let names =
            vec![SanType::DnsName(name_of((keyring.cluster(), NODE)).try_into().expect("a name"))];
        let own = keyring.signer().and_then(|signer| signer.certify(names, Validity::ALWAYS));
        let own = own.expect("a certificate");
        assert!(is_of(&own.cert[0], (keyring.cluster(), NODE)));
        assert!(!is_of(&own.cert[0], (keyring.cluster(), NodeId::new(1))));
        assert!(!is_of(&own.cert[0], (ClusterId::new([0; 16]), NODE)));
        assert_eq!(read_name(&name_of((keyring.cluster(), NODE))), Some((keyring.cluster(), NODE)));
        assert_eq!(read_name(ANY_NODE), None);
    }
}
