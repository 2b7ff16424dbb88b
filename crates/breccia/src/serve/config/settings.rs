//! The declaration of each setting, from which its flag, environment variable, key in the file,
//! help and default are derived.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use breccia_activity::SLOW_THRESHOLD_DEFAULT;
use breccia_command::client::HTTP_ADDRESS_DEFAULT;
use breccia_command::exit::Failure;
use breccia_node::FsyncPolicy;
use breccia_types::limits::{
    COPY_BYTES_PER_SECOND_DEFAULT, QUERY_DISK_BYTES_DEFAULT, REPLICAS_DEFAULT,
};
use clap::Args;
use serde::Deserialize;

use super::join::without_tokens;
use super::value::{Field, LogFormat, MembershipChoice, RespKeys, Value, parse};

/// The file that is read if `--config` is not given.
const FILE_DEFAULT: &str = "breccia.toml";

/// Defines `Settings`. A setting `log_format` has the flag `--log-format`, the environment variable
/// `BRECCIA_LOG_FORMAT` and the key `log_format`. Its doc comment is its help.
///
/// The type can be followed by one of these, which `--help` shows as the default:
///
/// - `default = X`: `X` is written as on the command line. A method with the name of the setting
///   returns the given value, or else this default.
/// - `default_note = X`: `X` only describes a default that is determined later, for example from
///   the size of the disk.
///
/// Clap's own `env` and `default_value` are not used. A clap default would take precedence over the
/// file, and `env` would print the value of the variable, such as a join token, in `--help`.
macro_rules! settings {
    ($(
        $(#[doc = $help:literal])+
        #[arg($($option:tt)+)]
        $name:ident: $field:ident<$value:ty>
        $(, default = $default:expr)?
        $(, default_note = $note:expr)?;
    )+) => {
        /// The settings from one source: the flags, the environment or the file.
        #[derive(Debug, Clone, Default, PartialEq, Eq, Args, Deserialize)]
        #[serde(default, deny_unknown_fields)]
        pub(crate) struct Settings {
            $(
                $(#[doc = $help])+
                #[arg(long, $($option)+)]
                #[arg(help = help_text::<$field<$value>>(
                    stringify!($name),
                    concat!($($help),+),
                    &[$($default.to_string(),)? $($note.to_string(),)?],
                ))]
                pub(crate) $name: $field<$value>,
            )+
        }

        impl Settings {
            /// Merges two sources: each setting that `self` does not give is taken from `other`.
            #[must_use]
            pub(crate) fn or(self, other: Self) -> Self {
                Self { $($name: if self.$name.is_set() { self.$name } else { other.$name },)+ }
            }

            /// Reads the environment variables through `lookup`. An empty variable counts as unset.
            ///
            /// # Errors
            /// [`Failure`] with the name of the variable that is not valid.
            pub(crate) fn from_environment(
                lookup: impl Fn(&str) -> Option<String>,
            ) -> Result<Self, Failure> {
                Ok(Self { $($name: read_variable(stringify!($name), &lookup)?,)+ })
            }

            $($(
                pub(super) fn $name(&self) -> Result<$value, Failure> {
                    or_default(stringify!($name), self.$name.as_ref(), $default)
                }
            )?)+
        }
    };
}

settings! {
    /// The data directory; created if it does not exist
    #[arg(value_name = "DIR")]
    data: Option<PathBuf>;

    /// The address for gRPC, REST and metrics
    #[arg(value_name = "ADDR")]
    http: Option<String>, default = HTTP_ADDRESS_DEFAULT;

    /// The address for the Redis protocol
    #[arg(value_name = "ADDR")]
    resp: Option<String>, default = "127.0.0.1:7379";

    /// The address of a second Redis port that presents the cluster as a single Redis server. Its
    /// database 0 is the table redis:0, in which a command can use any keys
    #[arg(value_name = "ADDR")]
    resp_standalone: Option<String>, default_note = "none";

    /// The names under which Redis Sentinel clients find their master, besides breccia and mymaster
    #[arg(value_name = "NAMES", value_delimiter = ',')]
    sentinel_names: Vec<String>;

    /// Which keys SCAN, KEYS and DBSIZE return: those of the whole cluster, or only those of the
    /// shards that this node leads, for client libraries that query every master and combine the
    /// results
    #[arg(value_name = "OF")]
    resp_keys: Option<RespKeys>, default = "cluster";

    /// The address for the PostgreSQL protocol, which psql, drivers and BI tools use
    #[arg(value_name = "ADDR")]
    postgres: Option<String>, default_note = "none";

    /// The address for other nodes, over TCP and UDP
    #[arg(value_name = "ADDR")]
    peer: Option<String>, default = "127.0.0.1:7401";

    /// The cluster to join: a token from `breccia join-token`, @FILE for a file that contains one,
    /// or the --peer address of a node in an open cluster; may be repeated. Without this option, a
    /// node with an empty data directory bootstraps a new cluster
    #[arg(value_name = "TOKEN_OR_PEER")]
    join: Vec<String>;

    /// The --peer addresses of the first nodes, in the same order on every node. A node with an
    /// empty data directory joins their cluster. The first of them bootstraps it, but only when all
    /// others are running and empty too
    #[arg(value_name = "PEERS", value_delimiter = ',')]
    peers: Vec<String>;

    /// The file with a random secret of at least 32 bytes, the same on every node, with which nodes
    /// join their --peers without a join token
    #[arg(value_name = "FILE")]
    secret: Option<String>;

    /// The host name or IP address that clients and other nodes connect to, if it differs from the
    /// listen addresses
    #[arg(value_name = "HOST")]
    advertise: Option<String>;

    /// The failure domain of the node, such as a rack. The replicas of a shard are spread across
    /// zones
    #[arg(value_name = "NAME")]
    zone: Option<String>;

    /// The node's share of replicas and leaders, relative to the other nodes: 1 to 1000
    #[arg(value_name = "N")]
    weight: Option<u32>, default_note = breccia_node::Weight::default().get();

    /// How nodes detect which other nodes are alive: by gossip over UDP on the port of --peer or,
    /// where UDP is blocked, by their TCP connections alone
    #[arg(value_name = "KIND")]
    membership: Option<MembershipChoice>, default = "gossip";

    /// The number of shards with which a new cluster begins; they are split as it grows
    #[arg(value_name = "N")]
    shards: Option<u32>, default_note = "one per thread, from 8 to 64";

    /// The number of replicas of each shard in a new cluster; change it later with
    /// `breccia replicas`
    #[arg(value_name = "N")]
    replicas: Option<u8>, default_note = REPLICAS_DEFAULT;

    /// The memory budget, such as 512MiB or 1g
    #[arg(value_name = "SIZE")]
    memory: Option<String>, default_note = "a quarter of the machine's memory, at least 1GiB if that fits";

    /// The number of threads for each kind of work: serving requests, applying writes, compacting,
    /// and reading for queries. Use fewer if several nodes share a machine
    #[arg(value_name = "N")]
    threads: Option<usize>, default_note = "one per core";

    /// The free disk space below which the node rejects writes, such as 1GiB
    #[arg(value_name = "SIZE")]
    disk_reserve: Option<String>, default_note = "2 % of the disk, from 128MiB to 2GiB";

    /// The disk space for the cached columns and spilled rows of SQL queries; with 0, queries use
    /// only memory
    #[arg(value_name = "SIZE")]
    query_disk: Option<String>, default = format!("{}GiB", QUERY_DISK_BYTES_DEFAULT >> 30);

    /// When writes are synced to disk: always (before they are acknowledged), interval:MS or never
    #[arg(value_name = "WHEN")]
    fsync: Option<String>, default = FsyncPolicy::default();

    /// An additional host name or IP address for the certificate that the node issues for client
    /// connections, such as that of a load balancer; may be repeated
    #[arg(value_name = "HOST", value_delimiter = ',')]
    tls_names: Vec<String>;

    /// Your own certificate for client connections, in PEM format, followed by those of its
    /// issuers. The file is reloaded when it changes
    #[arg(value_name = "FILE")]
    tls_cert: Option<PathBuf>;

    /// The private key of --tls-cert
    #[arg(value_name = "FILE")]
    tls_key: Option<PathBuf>;

    /// An origin whose web pages may call the REST API and your services, such as
    /// `https://app.example.com`; may be repeated
    #[arg(value_name = "ORIGIN", value_delimiter = ',')]
    cors_origins: Vec<String>;

    /// Run in open mode, without TLS or authentication, even though other machines can reach the
    /// node. Use this only in a private network
    #[arg(value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    allow_remote: Option<bool>, default = "false";

    /// After a rolling upgrade, keep the cluster's feature level until `breccia upgrade finish`, so
    /// that you can roll back. SQL is unavailable until then
    #[arg(value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    hold_upgrade: Option<bool>, default = "false";

    /// Where backups are stored: s3://BUCKET/PREFIX, or a directory that all nodes share. S3
    /// credentials come from the AWS_ environment variables
    #[arg(value_name = "URL")]
    backup_url: Option<String>;

    /// The file with the key that encrypts backups, from `breccia backup key`, or `none` for no
    /// encryption; required with --backup-url
    #[arg(value_name = "FILE|none")]
    backup_key: Option<String>;

    /// The rate at which this node sends backups, such as 200MiB/s, or `unlimited`
    #[arg(value_name = "RATE")]
    backup_bandwidth: Option<String>, default = "64MiB/s";

    /// The rate at which this node sends copies of shards to other nodes, such as 500MiB/s, or
    /// `unlimited`
    #[arg(value_name = "RATE")]
    copy_bandwidth: Option<String>, default = format!("{}MiB/s", COPY_BYTES_PER_SECOND_DEFAULT >> 20);

    /// The duration from which a request is listed by `breccia slow`, such as 10ms, or `never`
    #[arg(value_name = "DURATION")]
    slow_threshold: Option<String>, default = format!("{}ms", SLOW_THRESHOLD_DEFAULT.as_millis());

    /// The log filter, such as info or breccia_node=debug
    #[arg(value_name = "FILTER")]
    log: Option<String>, default = "info";

    /// The log format
    #[arg(value_name = "FORMAT")]
    log_format: Option<LogFormat>, default = "text";
}

impl Settings {
    /// Reads the file `named`, which must exist, or else `breccia.toml` in the working directory,
    /// which is optional.
    ///
    /// # Errors
    /// If the file cannot be read, or contains an unknown key or a value of the wrong type.
    pub(crate) fn from_file(named: Option<&Path>) -> Result<Self> {
        let path = named.unwrap_or(Path::new(FILE_DEFAULT));
        let text = match std::fs::read_to_string(path) {
            Ok(text) => text,
            Err(error) if named.is_none() && error.kind() == std::io::ErrorKind::NotFound => {
                return Ok(Self::default());
            }
            Err(error) => {
                let message = format!("cannot read the configuration file {}", path.display());
                return Err(Failure::usage(format!("{message}: {error}")).into());
            }
        };
        Self::from_toml(&text).with_context(|| format!("in {}", path.display()))
    }

    /// Parses the text of a configuration file.
    pub(super) fn from_toml(text: &str) -> Result<Self, Failure> {
        toml::from_str(text).map_err(|error| Failure::usage(without_tokens(&error.to_string())))
    }
}

/// The help of a setting, followed by its environment variable and its default, if it has one.
fn help_text<F: Field>(name: &str, help: &str, default: &[String]) -> String {
    let text = format!("{} [env: {}{}]", help.trim(), variable_of(name), F::VARIABLE_NOTE);
    match default.first() {
        Some(default) => format!("{text} [default: {default}]"),
        None => text,
    }
}

fn read_variable<F: Field>(
    name: &str,
    lookup: &impl Fn(&str) -> Option<String>,
) -> Result<F, Failure> {
    let variable = variable_of(name);
    match lookup(&variable) {
        Some(text) if !text.is_empty() => F::from_variable(&variable, &text),
        _ => Ok(F::default()),
    }
}

fn variable_of(name: &str) -> String {
    format!("BRECCIA_{}", name.to_ascii_uppercase())
}

fn or_default<T: Value + Clone>(
    name: &str,
    given: Option<&T>,
    default: impl ToString,
) -> Result<T, Failure> {
    given.cloned().map_or_else(|| parse(name, &default.to_string()), Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn environment(variable: &str, text: &str) -> Result<Settings, Failure> {
        Settings::from_environment(|name| (name == variable).then(|| text.to_owned()))
    }

    #[test]
    fn the_help_of_a_setting_ends_with_its_variable_and_its_default() {
        let command = Settings::augment_args(clap::Command::new("settings"));
        for (flag, end) in [
            ("data", "does not exist [env: BRECCIA_DATA]"),
            ("resp-keys", "combine the results [env: BRECCIA_RESP_KEYS] [default: cluster]"),
            ("join", "cluster [env: BRECCIA_JOIN, separated by commas]"),
            ("replicas", "replicas` [env: BRECCIA_REPLICAS] [default: 3]"),
            ("shards", "grows [env: BRECCIA_SHARDS] [default: one per thread, from 8 to 64]"),
        ] {
            let argument = command.get_arguments().find(|it| it.get_long() == Some(flag));
            let help = argument.and_then(clap::Arg::get_help).expect(flag).to_string();
            assert!(help.starts_with(char::is_uppercase) && help.ends_with(end), "{help}");
        }
    }

    #[test]
    fn an_invalid_variable_is_reported_with_the_valid_values() {
        for (variable, text, valid) in [
            ("BRECCIA_REPLICAS", "256", "a whole number"),
            ("BRECCIA_ALLOW_REMOTE", "yes", "true or false"),
            ("BRECCIA_LOG_FORMAT", "JSON", "text or json"),
        ] {
            let error = environment(variable, text).expect_err(variable).to_string();
            assert_eq!(error, format!("{variable} is {text:?}: use {valid}"));
        }
    }

    #[test]
    fn a_list_comes_whole_from_the_first_source_that_has_one() {
        let file = Settings::from_toml("join = [\"file:1\"]").expect("valid");
        let listed = environment("BRECCIA_JOIN", "a:1, b:1").expect("valid");
        assert_eq!(listed.or(file.clone()).join, ["a:1", "b:1"]);
        let empty = environment("BRECCIA_JOIN", "").expect("valid");
        assert_eq!(empty.or(file).join, ["file:1"]);
    }
}
