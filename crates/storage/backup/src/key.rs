//! The backup key, its file, and the encryption of objects.

use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hmac;
use hex::FromHex;

use crate::Error;
use crate::limits::KEY_FILE_BYTES_MAX;
use crate::store::sync_parent;

/// How many bytes encryption adds to an object: the tag and the nonce.
pub(crate) const OVERHEAD_BYTES: usize = 16 + NONCE_LEN;

/// The secret that encrypts and authenticates backups: 32 random bytes. `Debug` shows only the
/// fingerprint.
#[derive(Clone)]
pub struct Key([u8; 32]);

impl Key {
    /// Creates a random key.
    ///
    /// # Errors
    /// [`Error::Internal`] if the system has no source of randomness.
    pub fn generate() -> Result<Self, Error> {
        let mut bytes = [0; 32];
        aws_lc_rs::rand::fill(&mut bytes).map_err(Error::internal)?;
        Ok(Self(bytes))
    }

    /// Interprets the setting `backup_key`, which is `none` or the path of a key file. This
    /// function blocks.
    ///
    /// # Errors
    /// [`Error::InvalidKey`].
    pub fn from_setting(setting: &str) -> Result<Option<Self>, Error> {
        if setting == "none" { Ok(None) } else { Self::read(Path::new(setting)).map(Some) }
    }

    /// Reads a key file. This function blocks.
    ///
    /// # Errors
    /// [`Error::InvalidKey`].
    pub fn read(path: &Path) -> Result<Self, Error> {
        let invalid = |reason| Error::InvalidKey { path: path.to_owned(), reason };
        let mut bytes = Vec::new();
        File::open(path)
            .and_then(|file| file.take(KEY_FILE_BYTES_MAX).read_to_end(&mut bytes))
            .map_err(|error| invalid(error.to_string()))?;
        str::from_utf8(&bytes).ok().and_then(Self::parse).ok_or_else(|| {
            invalid("it must contain 64 hexadecimal digits, as `breccia backup key` writes".into())
        })
    }

    /// Parses 64 hexadecimal digits, ignoring a byte order mark and surrounding white space.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        FromHex::from_hex(text.trim_start_matches('\u{feff}').trim()).ok().map(Self)
    }

    /// Returns the secret as 64 hexadecimal digits.
    #[must_use]
    pub fn to_text(&self) -> String {
        hex::encode(self.0)
    }

    /// Writes the key durably to a new file that only its owner can read. This function blocks.
    ///
    /// # Errors
    /// [`Error::InvalidKey`], also if the file exists.
    pub fn write_new(&self, path: &Path) -> Result<(), Error> {
        let invalid = |error: io::Error| {
            let reason = if error.kind() == io::ErrorKind::AlreadyExists {
                "it already exists, and backups may depend on it; choose another name".to_owned()
            } else {
                error.to_string()
            };
            Error::InvalidKey { path: path.to_owned(), reason }
        };
        let opened = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
        let mut file = opened.map_err(invalid)?;
        let written = writeln!(file, "{}", self.to_text())
            .and_then(|()| file.sync_all())
            .and_then(|()| sync_parent(path));
        if written.is_err() {
            // A partial file would make the next try fail.
            let _ = std::fs::remove_file(path);
        }
        written.map_err(invalid)
    }

    /// Returns 16 hexadecimal digits that identify the key without revealing it.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        hex::encode(self.derive("fingerprint").as_ref()).chars().take(16).collect()
    }

    /// Encrypts the contents of the object `name` in place.
    pub(crate) fn seal(&self, name: &str, bytes: &mut Vec<u8>) -> Result<(), Error> {
        let mut nonce = [0; NONCE_LEN];
        aws_lc_rs::rand::fill(&mut nonce).map_err(Error::internal)?;
        bytes.reserve_exact(OVERHEAD_BYTES);
        self.cipher()
            .map_err(Error::internal)?
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(name), bytes)
            .map_err(Error::internal)?;
        bytes.extend_from_slice(&nonce);
        Ok(())
    }

    /// Decrypts the object `name`. Returns `None` unless this key sealed it under that name.
    pub(crate) fn unseal(&self, name: &str, mut bytes: Vec<u8>) -> Option<Vec<u8>> {
        let (sealed, nonce) = bytes.split_last_chunk_mut::<NONCE_LEN>()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let length = self.cipher().ok()?.open_in_place(nonce, Aad::from(name), sealed).ok()?.len();
        bytes.truncate(length);
        Some(bytes)
    }

    /// Returns the authentication code of `text`, in hexadecimal.
    pub(crate) fn sign(&self, text: &str) -> String {
        hex::encode(hmac::sign(&self.signer(), text.as_bytes()).as_ref())
    }

    /// Checks an authentication code in constant time.
    pub(crate) fn has_signed(&self, text: &str, code: &str) -> bool {
        <[u8; 32]>::from_hex(code)
            .ok()
            .is_some_and(|code| hmac::verify(&self.signer(), text.as_bytes(), &code).is_ok())
    }

    /// Returns a hash of `text` in hexadecimal, which reveals nothing about it without the key.
    pub(crate) fn hash_name(&self, text: &str) -> String {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.derive("names").as_ref());
        hex::encode(hmac::sign(&key, text.as_bytes()).as_ref())
    }

    fn cipher(&self) -> Result<LessSafeKey, aws_lc_rs::error::Unspecified> {
        UnboundKey::new(&AES_256_GCM, self.derive("encryption").as_ref()).map(LessSafeKey::new)
    }

    fn signer(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, self.derive("authentication").as_ref())
    }

    fn derive(&self, purpose: &str) -> hmac::Tag {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &self.0);
        hmac::sign(&key, format!("breccia backup {purpose}").as_bytes())
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Key").field(&self.fingerprint()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_key_file_may_have_a_byte_order_mark_and_white_space_but_nothing_else() {
        let (directory, key) = (tempfile::tempdir().unwrap(), Key::generate().unwrap());
        let (path, text) = (directory.path().join("key"), key.to_text());
        for (contents, valid) in [
            (text.clone(), true),
            (format!("\u{feff}  {text} \r\n\r\n"), true),
            (text.to_uppercase(), true),
            (String::new(), false),
            (text[1..].to_owned(), false),
            (format!("{text}0"), false),
            (format!("g{}", &text[1..]), false),
            (format!("{text}\n{text}"), false),
        ] {
            std::fs::write(&path, &contents).unwrap();
            let read = Key::read(&path).map(|key| key.to_text());
            assert_eq!(read.ok(), valid.then(|| text.clone()), "{contents:?}");
        }
    }

    #[test]
    fn a_key_file_is_private_and_never_overwritten() {
        let (directory, key) = (tempfile::tempdir().unwrap(), Key::generate().unwrap());
        let path = directory.path().join("key");
        key.write_new(&path).unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o077, 0);
        assert!(Key::generate().unwrap().write_new(&path).is_err());
        let read = Key::from_setting(path.to_str().unwrap()).unwrap().unwrap();
        assert_eq!(read.to_text(), key.to_text());
        assert!(Key::from_setting("none").unwrap().is_none());
        assert!(!format!("{key:?}").contains(&key.to_text()[..16]));
    }

    #[test]
    fn an_object_opens_only_with_its_key_and_under_its_name() {
        let (key, mut sealed) = (Key::generate().unwrap(), b"rows".to_vec());
        key.seal("a", &mut sealed).unwrap();
        assert_eq!(sealed.len(), 4 + OVERHEAD_BYTES);
        assert_eq!(key.unseal("a", sealed.clone()), Some(b"rows".to_vec()));
        assert_eq!(key.unseal("b", sealed.clone()), None);
        assert_eq!(key.unseal("a", Vec::new()), None);
        assert_eq!(Key::generate().unwrap().unseal("a", sealed), None);
    }
}
