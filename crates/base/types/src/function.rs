//! The cluster-wide descriptions of deployed functions.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::error::RequestError;
use crate::limits::{
    FUNCTION_FUEL_DEFAULT, FUNCTION_FUEL_MAX, FUNCTION_MEMORY_BYTES_DEFAULT,
    FUNCTION_MEMORY_BYTES_MAX, FUNCTION_MEMORY_BYTES_MIN, FUNCTION_NAME_BYTES_MAX,
    FUNCTION_OUTPUT_BYTES_DEFAULT, FUNCTION_OUTPUT_BYTES_MAX, FUNCTION_ROWS_DEFAULT,
    FUNCTION_ROWS_MAX, FUNCTION_TIME_DEFAULT, FUNCTION_TIME_MAX,
};
use crate::time::Timestamp;

pub use crate::digest::ModuleDigest;

/// The kind of a function, which determines where and how it runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FunctionKind {
    /// Reads rows near a key and returns a result.
    Read,
    /// Changes rows near a key and returns a result, identically on every replica.
    Write,
    /// Computes one result from many rows.
    Reduce,
}

impl FunctionKind {
    /// Returns the name of the kind, such as `read`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Reduce => "reduce",
        }
    }
}

impl fmt::Display for FunctionKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for FunctionKind {
    type Err = RequestError;

    fn from_str(name: &str) -> Result<Self, RequestError> {
        [Self::Read, Self::Write, Self::Reduce].into_iter().find(|kind| kind.name() == name).ok_or(
            RequestError::InvalidArgument {
                argument: "kind",
                reason: format!("{name:?} is not one of read, write, reduce"),
            },
        )
    }
}

/// The resource limits for one call of a function.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FunctionLimits {
    /// The fuel limit, at about one unit per instruction. Applies only to write functions.
    pub fuel: u64,
    /// The time limit. Applies only to read and reduce functions.
    #[serde(rename = "time_ms", with = "millis")]
    pub time: Duration,
    /// The memory limit, in bytes.
    pub memory_bytes: u64,
    /// The maximum size of a reply, state or presented result, in bytes.
    pub output_bytes: u64,
    /// The maximum number of rows that the call may read and write.
    pub rows: u64,
}

impl Default for FunctionLimits {
    fn default() -> Self {
        Self {
            fuel: FUNCTION_FUEL_DEFAULT,
            time: FUNCTION_TIME_DEFAULT,
            memory_bytes: FUNCTION_MEMORY_BYTES_DEFAULT,
            output_bytes: FUNCTION_OUTPUT_BYTES_DEFAULT,
            rows: FUNCTION_ROWS_DEFAULT,
        }
    }
}

impl FunctionLimits {
    /// Checks that each limit is within its allowed range.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`], which names the limit that is too small or too large.
    pub fn check(&self) -> Result<(), RequestError> {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let bounds = [
            ("fuel", self.fuel, 1, FUNCTION_FUEL_MAX, ""),
            ("time", millis(self.time), 1, millis(FUNCTION_TIME_MAX), " ms"),
            (
                "memory",
                self.memory_bytes,
                FUNCTION_MEMORY_BYTES_MIN,
                FUNCTION_MEMORY_BYTES_MAX,
                " bytes",
            ),
            ("output", self.output_bytes, 1, FUNCTION_OUTPUT_BYTES_MAX, " bytes"),
            ("rows", self.rows, 1, FUNCTION_ROWS_MAX, ""),
        ];
        for (argument, value, least, most, unit) in bounds {
            if !(least..=most).contains(&value) {
                let reason = format!("{value}{unit} is not between {least} and {most}{unit}");
                return Err(RequestError::InvalidArgument { argument, reason });
            }
        }
        Ok(())
    }
}

/// A deployed function.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Function {
    /// The function's name.
    pub name: String,
    /// The function's kind.
    pub kind: FunctionKind,
    /// The number of deployments under this name, starting at 1.
    pub version: u64,
    /// The digest that identifies the module.
    pub digest: ModuleDigest,
    /// The size of the module, in bytes.
    pub module_bytes: u64,
    /// The limits for each call.
    pub limits: FunctionLimits,
    /// When the function was deployed.
    pub deployed_at: Timestamp,
}

/// Checks a function name: a lowercase letter or `_`, followed by lowercase letters, digits and
/// `_`. Such a name needs no quoting in SQL or in URLs.
///
/// # Errors
/// [`RequestError::InvalidArgument`].
pub fn check_function_name(name: &str) -> Result<(), RequestError> {
    let mut chars = name.chars();
    let starts_well = chars.next().is_some_and(|c| c.is_ascii_lowercase() || c == '_');
    let goes_on_well = chars.all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
    if starts_well && goes_on_well && name.len() <= FUNCTION_NAME_BYTES_MAX {
        return Ok(());
    }
    Err(RequestError::InvalidArgument {
        argument: "function",
        reason: format!(
            "the name {name:?} must consist of 1 to {FUNCTION_NAME_BYTES_MAX} lowercase letters, \
             digits or '_', and must not start with a digit"
        ),
    })
}

mod millis {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(
        time: &Duration,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.serialize_u64(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Duration, D::Error> {
        u64::deserialize(deserializer).map(Duration::from_millis)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_function_is_the_same_after_it_was_written_as_json() {
        let function = Function {
            name: "longest".into(),
            kind: FunctionKind::Reduce,
            version: 3,
            digest: ModuleDigest::new([0xab; 32]),
            module_bytes: 17,
            limits: FunctionLimits::default(),
            deployed_at: Timestamp::from_micros(5),
        };
        let json = serde_json::to_string(&function).expect("writes");
        assert!(json.contains(r#""time_ms":10000"#), "{json}");
        assert_eq!(serde_json::from_str::<Function>(&json).expect("reads"), function);
    }

    #[test]
    fn names_that_sql_or_an_address_would_read_otherwise_are_refused() {
        for good in ["f", "_x1", "longest_delay"] {
            assert_eq!(check_function_name(good), Ok(()));
        }
        for bad in ["", "1f", "a-b", "a/b", "Sum", "é", &"x".repeat(200)] {
            assert!(check_function_name(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn a_limit_beyond_what_may_be_granted_is_refused_by_name() {
        let refused = |limits: FunctionLimits| match limits.check() {
            Err(RequestError::InvalidArgument { argument, .. }) => argument,
            other => panic!("{other:?}"),
        };
        let default = FunctionLimits::default();
        assert_eq!(default.check(), Ok(()));
        assert_eq!(refused(FunctionLimits { fuel: 0, ..default }), "fuel");
        assert_eq!(refused(FunctionLimits { time: Duration::from_secs(3600), ..default }), "time");
        assert_eq!(refused(FunctionLimits { memory_bytes: 1, ..default }), "memory");
        assert_eq!(refused(FunctionLimits { output_bytes: u64::MAX, ..default }), "output");
    }
}
