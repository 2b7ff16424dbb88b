//! The settings for backups.

use breccia_command::exit::Failure;
use breccia_command::units::parse_bandwidth;
use breccia_node::backup::{BackupConfig, BackupKey, BackupLocation};

use super::Settings;

/// The value of `--backup-key` that turns encryption off.
pub(crate) const NO_KEY: &str = "none";

/// Where backups are stored, and how.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BackupSettings {
    /// The store, if the node makes backups.
    pub(crate) url: Option<String>,
    /// The path of the key file, or [`NO_KEY`]. It is always given if `url` is.
    pub(crate) key: Option<String>,
    /// The limit for sending; `None` if there is none.
    pub(crate) bytes_per_second: Option<u64>,
}

impl BackupSettings {
    pub(super) fn of(settings: &Settings) -> Result<Self, Failure> {
        if settings.backup_url.is_some() && settings.backup_key.is_none() {
            return Err(Failure::usage(
                "--backup-url needs --backup-key: use a file that `breccia backup key FILE` has \
                 created, or `none` for backups that are not encrypted",
            ));
        }
        Ok(Self {
            url: settings.backup_url.clone(),
            key: settings.backup_key.clone(),
            bytes_per_second: parse_bandwidth("--backup-bandwidth", &settings.backup_bandwidth()?)?,
        })
    }

    /// Reads the key, and returns the node's backup settings if it has a store.
    pub(crate) fn load(&self) -> Result<Option<BackupConfig>, Failure> {
        let Some(url) = &self.url else { return Ok(None) };
        let (location, key) = open_store(url, self.key.as_deref())?;
        let mut config = BackupConfig::new(location, key);
        config.bandwidth_bytes_per_second = self.bytes_per_second;
        Ok(Some(config))
    }
}

/// Parses the URL of a store and reads its key, without contacting the store.
pub(crate) fn open_store(
    url: &str,
    key: Option<&str>,
) -> Result<(BackupLocation, Option<BackupKey>), Failure> {
    let location = BackupLocation::parse(url).map_err(|error| Failure::usage(error.to_string()))?;
    let key = BackupKey::from_setting(key.unwrap_or(NO_KEY));
    Ok((location, key.map_err(|error| Failure::usage(format!("--backup-key: {error}")))?))
}
