//! A certificate authority, and the certificates that it signs.

use std::fmt;
use std::time::Duration;

use aws_lc_rs::digest;
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use breccia_types::AuthorityId;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType, date_time_ymd,
};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// An error in creating, reading or using keys.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum KeyError {
    /// The keys cannot be created or used.
    #[error("cannot use the keys: {reason}")]
    Unusable {
        /// A description of the cause.
        reason: String,
    },
    /// The stored or received data is not a valid set of keys.
    #[error("invalid keys: {reason}")]
    Damaged {
        /// A description of the problem.
        reason: &'static str,
    },
}

/// A certificate authority, with its private key.
pub(crate) struct Authority {
    pub(crate) id: AuthorityId,
    pub(crate) certificate: CertificateDer<'static>,
    /// This CA's key, cross-signed by the previous CA, so that clients that trust only the previous
    /// CA also trust this one.
    bridge: Option<CertificateDer<'static>>,
    /// The certificate of the previous CA, which a join token may refer to.
    pub(crate) before: Option<CertificateDer<'static>>,
    issuer: Issuer<'static, KeyPair>,
}

/// The stored and transmitted form of an [`Authority`]. All fields are in base64.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Stored {
    certificate: String,
    key: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    bridge: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    before: Option<String>,
}

/// The validity period of a certificate, in seconds since 1970.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Validity {
    pub(crate) from: u64,
    pub(crate) until: u64,
}

impl Validity {
    /// From 2020 to 2120, so that neither a wrong clock nor a long shutdown invalidates a
    /// certificate.
    pub(crate) const ALWAYS: Self = Self { from: 1_577_836_800, until: 4_733_510_400 };
}

impl Authority {
    /// Creates a CA, as the successor of `before` if that is given.
    pub(crate) fn new(before: Option<&Self>) -> Result<Self, KeyError> {
        let key = new_key()?;
        let params = params(&key);
        let bridge = before.map(|before| params.signed_by(&key, &before.issuer)).transpose()?;
        let certificate = params.self_signed(&key)?.der().clone();
        let bridge = bridge.map(|bridge| bridge.der().clone());
        let before = before.map(|before| before.certificate.clone());
        Ok(Self::of(certificate, [bridge, before], key))
    }

    fn of(
        certificate: CertificateDer<'static>,
        [bridge, before]: [Option<CertificateDer<'static>>; 2],
        key: KeyPair,
    ) -> Self {
        let id = id_of(&certificate);
        Self { id, certificate, bridge, before, issuer: Issuer::new(params(&key), key) }
    }

    /// Issues a certificate with a new key for `names`. The chain includes the bridge but no
    /// self-signed certificate, because NSS would follow the latter and never try the bridge.
    pub(crate) fn certify(
        &self,
        names: Vec<SanType>,
        validity: Validity,
    ) -> Result<CertifiedKey, KeyError> {
        let key = new_key()?;
        let mut params = dated(validity);
        params.distinguished_name.push(DnType::CommonName, "Breccia node");
        params.subject_alt_names = names;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let certificate = params.signed_by(&key, &self.issuer)?.der().clone();
        let chain = [certificate].into_iter().chain(self.bridge.clone()).collect();
        let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der()));
        CertifiedKey::from_der(chain, key, &default_provider()).map_err(|error| unusable(&error))
    }

    /// Derives a secret for one purpose from the CA key, so only nodes of the cluster can compute
    /// it.
    pub(crate) fn secret(&self, purpose: &[u8]) -> Result<[u8; 32], KeyError> {
        let (mut secret, purpose) = ([0; 32], [purpose]);
        let extracted = Salt::new(HKDF_SHA256, b"breccia");
        let extracted = extracted.extract(self.issuer.key().serialized_der());
        let expanded = extracted.expand(&purpose, HKDF_SHA256).map_err(|error| unusable(&error))?;
        expanded.fill(&mut secret).map_err(|error| unusable(&error))?;
        Ok(secret)
    }

    pub(crate) fn store(&self) -> Stored {
        Stored {
            certificate: STANDARD.encode(&self.certificate),
            key: STANDARD.encode(self.issuer.key().serialized_der()),
            bridge: self.bridge.as_ref().map(|bridge| STANDARD.encode(bridge)),
            before: self.before.as_ref().map(|before| STANDARD.encode(before)),
        }
    }

    /// The CA's certificate in PEM format.
    pub(crate) fn pem(&self) -> String {
        let text = STANDARD.encode(&self.certificate);
        let lines =
            text.as_bytes().chunks(64).map(|line| String::from_utf8_lossy(line).into_owned());
        let lines = lines.collect::<Vec<_>>().join("\n");
        format!("-----BEGIN CERTIFICATE-----\n{lines}\n-----END CERTIFICATE-----\n")
    }
}

impl TryFrom<Stored> for Authority {
    type Error = KeyError;

    fn try_from(stored: Stored) -> Result<Self, KeyError> {
        let decoded = |text: &str| {
            STANDARD
                .decode(text)
                .map_err(|_| KeyError::Damaged { reason: "a field is not valid base64" })
        };
        let certificate = CertificateDer::from(decoded(&stored.certificate)?);
        let bridge = stored.bridge.as_deref().map(decoded).transpose()?.map(CertificateDer::from);
        let before = stored.before.as_deref().map(decoded).transpose()?.map(CertificateDer::from);
        let key = KeyPair::try_from(decoded(&stored.key)?)?;
        Ok(Self::of(certificate, [bridge, before], key))
    }
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").field("id", &self.id).finish_non_exhaustive()
    }
}

/// A P-256 key. A TLS 1.2 client must offer the curve of the certificate, and this is the only one
/// that all of them offer.
fn new_key() -> Result<KeyPair, KeyError> {
    Ok(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)
}

/// The id of a CA, which is the SHA-256 digest of its certificate.
pub(crate) fn id_of(certificate: &CertificateDer<'_>) -> AuthorityId {
    let digest = digest::digest(&digest::SHA256, certificate);
    AuthorityId::new(digest.as_ref().try_into().unwrap_or_default())
}

/// The parameters of a CA certificate, which depend only on its key.
fn params(key: &KeyPair) -> CertificateParams {
    let digest = digest::digest(&digest::SHA256, key.public_key_raw());
    let short = hex::encode(digest.as_ref().get(..4).unwrap_or_default());
    let mut params = dated(Validity::ALWAYS);
    params.distinguished_name.push(DnType::CommonName, format!("Breccia cluster CA {short}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn dated(validity: Validity) -> CertificateParams {
    let at = |seconds| date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds);
    let mut params = CertificateParams::default();
    params.not_before = at(validity.from);
    params.not_after = at(validity.until);
    params.distinguished_name = DistinguishedName::new();
    params.use_authority_key_identifier_extension = true;
    params
}

pub(crate) fn unusable(error: &impl fmt::Display) -> KeyError {
    KeyError::Unusable { reason: error.to_string() }
}

impl From<rcgen::Error> for KeyError {
    fn from(error: rcgen::Error) -> Self {
        unusable(&error)
    }
}
