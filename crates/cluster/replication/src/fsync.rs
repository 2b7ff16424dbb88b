//! The fsync policy, which decides when a write is acknowledged.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use thiserror::Error;

/// The policy that decides when writes are synced to disk and acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum FsyncPolicy {
    /// Acknowledge a write after it has been synced, so that it survives a power failure.
    #[default]
    Always,
    /// Acknowledge a write once the operating system has it, and sync at this interval. A power
    /// failure loses at most the writes of the last interval.
    Interval(Duration),
    /// Acknowledge a write once the operating system has it, and let the operating system decide
    /// when to write it to disk.
    Never,
}

/// The error for text that is not a valid [`FsyncPolicy`].
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("unknown fsync policy {text:?}: use always, interval:<milliseconds> or never")]
pub struct UnknownFsyncPolicy {
    text: String,
}

impl fmt::Display for FsyncPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Always => f.write_str("always"),
            Self::Interval(interval) => write!(f, "interval:{}", interval.as_millis()),
            Self::Never => f.write_str("never"),
        }
    }
}

impl FromStr for FsyncPolicy {
    type Err = UnknownFsyncPolicy;

    fn from_str(text: &str) -> Result<Self, UnknownFsyncPolicy> {
        let unknown = || UnknownFsyncPolicy { text: text.to_owned() };
        match (text, text.strip_prefix("interval:")) {
            ("always", _) => Ok(Self::Always),
            ("never", _) => Ok(Self::Never),
            (_, Some(millis)) => match millis.parse() {
                Ok(millis) if millis > 0 => Ok(Self::Interval(Duration::from_millis(millis))),
                _ => Err(unknown()),
            },
            _ => Err(unknown()),
        }
    }
}
