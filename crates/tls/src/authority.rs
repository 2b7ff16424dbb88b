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

/// Why there are no keys.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum KeyError {
    /// They cannot be made, or not be used.
    #[error("the keys cannot be used: {reason}")]
    Unusable {
        /// Why not.
        reason: String,
    },
    /// What was kept or sent are no keys.
    #[error("these are no keys: {reason}")]
    Damaged {
        /// What is wrong.
        reason: &'static str,
    },
}

/// A certificate authority, with its private key.
pub(crate) struct Authority {
    pub(crate) id: AuthorityId,
    pub(crate) certificate: CertificateDer<'static>,
    /// Its key, certified by the authority before: whoever trusts only that one trusts this one.
    bridge: Option<CertificateDer<'static>>,
    /// The certificate of the authority before, which a join token may name.
    pub(crate) before: Option<CertificateDer<'static>>,
    issuer: Issuer<'static, KeyPair>,
}

/// The same as it is kept and sent; all in base64.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Stored {
    certificate: String,
    key: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    bridge: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    before: Option<String>,
}

/// From when to when a certificate counts, in seconds since 1970.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Validity {
    pub(crate) from: u64,
    pub(crate) until: u64,
}

impl Validity {
    /// From 2020 to 2120: whatever clocks say, and however long a cluster was switched off.
    pub(crate) const ALWAYS: Self = Self { from: 1_577_836_800, until: 4_733_510_400 };
}

impl Authority {
    /// A new one, to follow another if there is one.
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

    /// A certificate for these names, with a key of its own. The chain includes the bridge, but no
    /// self-signed certificate: NSS would follow that and never try the bridge.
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

    /// A secret for one purpose, which every node can derive, and nobody else.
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

    /// Its certificate, in PEM form.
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
            STANDARD.decode(text).map_err(|_| KeyError::Damaged { reason: "there is no base64" })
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

/// Names a certificate.
pub(crate) fn id_of(certificate: &CertificateDer<'_>) -> AuthorityId {
    let digest = digest::digest(&digest::SHA256, certificate);
    AuthorityId::new(digest.as_ref().try_into().unwrap_or_default())
}

/// What an authority says of itself, which follows from its key.
fn params(key: &KeyPair) -> CertificateParams {
    let digest = digest::digest(&digest::SHA256, key.public_key_raw());
    let short: String = digest.as_ref().iter().take(4).map(|byte| format!("{byte:02x}")).collect();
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
