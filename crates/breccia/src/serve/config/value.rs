//! The types that settings can have, and how each is parsed from text.

use std::path::PathBuf;
use std::str::FromStr;

use breccia_command::exit::Failure;
use breccia_node::MembershipKind;
use breccia_server::resp::KeysOf;
use clap::ValueEnum;
use serde::Deserialize;

/// The type of a field of `Settings`: an `Option` for a single value, or a `Vec` for a list.
pub(super) trait Field: Default {
    /// The text that follows the name of the environment variable in `--help`.
    const VARIABLE_NOTE: &'static str;

    /// Whether the source gave a value.
    fn is_set(&self) -> bool;

    /// Parses the text of an environment variable, which is not empty.
    fn from_variable(variable: &str, text: &str) -> Result<Self, Failure>;
}

impl<T: Value> Field for Option<T> {
    const VARIABLE_NOTE: &'static str = "";

    fn is_set(&self) -> bool {
        self.is_some()
    }

    fn from_variable(variable: &str, text: &str) -> Result<Self, Failure> {
        parse(variable, text).map(Some)
    }
}

impl Field for Vec<String> {
    const VARIABLE_NOTE: &'static str = ", separated by commas";

    fn is_set(&self) -> bool {
        !self.is_empty()
    }

    fn from_variable(_variable: &str, text: &str) -> Result<Self, Failure> {
        Ok(text.split(',').map(|item| item.trim().to_owned()).collect())
    }
}

/// Parses a single value.
///
/// # Errors
/// [`Failure`] with the name of the `source`, the text and a description of the valid values.
pub(super) fn parse<T: Value>(source: &str, text: &str) -> Result<T, Failure> {
    T::from_text(text).map_err(|valid| Failure::usage(format!("{source} is {text:?}: use {valid}")))
}

/// The type of a single value.
pub(super) trait Value: Sized {
    /// Parses the text. The error describes the valid values, such as "true or false".
    fn from_text(text: &str) -> Result<Self, String>;
}

/// Implements `Value` for each of the types with the given function.
macro_rules! parsed_by {
    ($function:ident: $($value:ty),+) => {
        $(impl Value for $value {
            fn from_text(text: &str) -> Result<Self, String> {
                $function(text)
            }
        })+
    };
}

parsed_by!(any_text: String, PathBuf);
parsed_by!(boolean: bool);
parsed_by!(whole_number: u8, u32, usize);
parsed_by!(choice: MembershipChoice, RespKeys, LogFormat);

fn any_text<T: From<String>>(text: &str) -> Result<T, String> {
    Ok(T::from(text.to_owned()))
}

fn boolean(text: &str) -> Result<bool, String> {
    text.parse().map_err(|_| "true or false".to_owned())
}

fn whole_number<T: FromStr>(text: &str) -> Result<T, String> {
    text.parse().map_err(|_| "a whole number".to_owned())
}

fn choice<T: ValueEnum>(text: &str) -> Result<T, String> {
    <T as ValueEnum>::from_str(text, false).map_err(|_| {
        let values = T::value_variants().iter().filter_map(T::to_possible_value);
        values.map(|value| value.get_name().to_owned()).collect::<Vec<_>>().join(" or ")
    })
}

/// The method by which nodes detect which other nodes are alive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum MembershipChoice {
    /// Gossip over UDP.
    Gossip,
    /// TCP connections only.
    Static,
}

impl From<MembershipChoice> for MembershipKind {
    fn from(choice: MembershipChoice) -> Self {
        match choice {
            MembershipChoice::Gossip => Self::Gossip,
            MembershipChoice::Static => Self::Static,
        }
    }
}

/// The keys that the Redis commands SCAN, KEYS and DBSIZE cover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RespKeys {
    /// Keys of the whole cluster, except in the counts for a client that has the slot map.
    Cluster,
    /// Keys of the shards that this node leads.
    Node,
}

impl From<RespKeys> for KeysOf {
    fn from(keys: RespKeys) -> Self {
        match keys {
            RespKeys::Cluster => Self::Cluster,
            RespKeys::Node => Self::Node,
        }
    }
}

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    /// Lines of text.
    Text,
    /// One JSON document per line.
    Json,
}
