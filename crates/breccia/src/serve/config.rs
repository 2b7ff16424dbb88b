//! The configuration of a node: flags, environment, file, defaults.
//!
//! Precedence, for each setting by itself: a flag of the command line, then the environment
//! variable, then the file (`--config FILE`, else `breccia.toml` in the working directory if
//! there is one), then the default. An unknown key in the file is an error.

mod join;

use std::net::{SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use breccia_node::{FsyncPolicy, MembershipKind, cores};
use breccia_resources::budget;
use breccia_server::resp::KeysOf;
use breccia_types::limits::{
    MEMORY_BYTES_DEFAULT, MEMORY_BYTES_MIN, REPLICAS_MAX, SHARDS_MAX, THREADS_MAX,
};
use clap::Args;
use serde::Deserialize;

use crate::exit::Failure;
use crate::units::{parse_size, show_size};

/// Where a node listens for gRPC and REST if nothing is said.
pub(crate) const HTTP_ADDRESS_DEFAULT: &str = "127.0.0.1:7400";
/// Where a node listens for the Redis protocol if nothing is said.
pub(crate) const RESP_ADDRESS_DEFAULT: &str = "127.0.0.1:7379";
/// Where a node listens for other nodes if nothing is said.
pub(crate) const PEER_ADDRESS_DEFAULT: &str = "127.0.0.1:7401";
/// What is logged if nothing is said.
const LOG_DEFAULT: &str = "info";
/// The file that is read if `--config` names none.
const FILE_DEFAULT: &str = "breccia.toml";

/// Settings as one source gives them: the flags, the environment, or the file. The file's
/// keys are the flags' names with `_` for `-`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Settings {
    /// The data directory; created if it does not exist [env: BRECCIA_DATA]
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// The address for gRPC and REST [env: BRECCIA_HTTP] [default: 127.0.0.1:7400]
    #[arg(long, value_name = "ADDR")]
    pub(crate) http: Option<String>,
    /// The address for the Redis protocol [env: BRECCIA_RESP] [default: 127.0.0.1:7379]
    #[arg(long, value_name = "ADDR")]
    pub(crate) resp: Option<String>,
    /// Which keys SCAN, KEYS and DBSIZE return: those of the whole cluster, or only those of
    /// the shards that this node leads, for client libraries that ask every master and
    /// combine the answers [env: BRECCIA_RESP_KEYS] [default: cluster]
    #[arg(long, value_name = "OF")]
    pub(crate) resp_keys: Option<RespKeys>,
    /// The address for other nodes, by TCP and UDP [env: BRECCIA_PEER] [default:
    /// 127.0.0.1:7401]
    #[arg(long, value_name = "ADDR")]
    pub(crate) peer: Option<String>,
    /// The cluster to join: a token from `breccia join-token`, @FILE with one, or the --peer
    /// address of a node of an open cluster; may be repeated. Without it, a node with a new
    /// data directory founds a cluster [env: BRECCIA_JOIN, separated by commas]
    #[arg(long, value_name = "TOKEN_OR_PEER")]
    #[serde(default)]
    pub(crate) join: Vec<String>,
    /// The host name or IP address that clients and other nodes connect to, if it differs
    /// from the addresses above [env: BRECCIA_ADVERTISE]
    #[arg(long, value_name = "HOST")]
    pub(crate) advertise: Option<String>,
    /// The failure domain of the node, such as a rack: the replicas of a shard are spread
    /// over zones [env: BRECCIA_ZONE]
    #[arg(long, value_name = "NAME")]
    pub(crate) zone: Option<String>,
    /// How nodes detect which others are alive: by gossip over UDP on the port of --peer or,
    /// where UDP is blocked, by their TCP connections alone [env: BRECCIA_MEMBERSHIP]
    /// [default: gossip]
    #[arg(long, value_name = "KIND")]
    pub(crate) membership: Option<MembershipChoice>,
    /// The number of shards of a new cluster; it cannot be changed later [env:
    /// BRECCIA_SHARDS] [default: 8]
    #[arg(long, value_name = "N")]
    pub(crate) shards: Option<u32>,
    /// The number of replicas of each shard of a new cluster; `breccia replicas` changes it
    /// later [env: BRECCIA_REPLICAS] [default: 3]
    #[arg(long, value_name = "N")]
    pub(crate) replicas: Option<u8>,
    /// The memory budget, such as 512MiB or 1g [env: BRECCIA_MEMORY] [default: 1GiB, or less in a small container]
    #[arg(long, value_name = "SIZE")]
    pub(crate) memory: Option<String>,
    /// The number of threads that serve requests; as many again apply writes, compact, and
    /// read for queries. Use fewer if nodes share a machine [env: BRECCIA_THREADS] [default:
    /// one per core]
    #[arg(long, value_name = "N")]
    pub(crate) threads: Option<usize>,
    /// The free disk space below which the node refuses writes, such as 1GiB [env:
    /// BRECCIA_DISK_RESERVE] [default: 2 % of the disk, at least 128MiB and at most 2GiB]
    #[arg(long, value_name = "SIZE")]
    pub(crate) disk_reserve: Option<String>,
    /// When writes are synced to the disk: always (before they are acknowledged), interval:MS
    /// or never [env: BRECCIA_FSYNC] [default: always]
    #[arg(long, value_name = "WHEN")]
    pub(crate) fsync: Option<String>,
    /// One more host name or IP address for the certificate that the node makes for clients,
    /// such as that of a load balancer; may be repeated [env: BRECCIA_TLS_NAMES, separated by
    /// commas]
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    #[serde(default)]
    pub(crate) tls_names: Vec<String>,
    /// A certificate of your own for clients, in PEM form, with those of its issuers behind
    /// it. It is read again when it changes [env: BRECCIA_TLS_CERT]
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_cert: Option<PathBuf>,
    /// The private key of --tls-cert [env: BRECCIA_TLS_KEY]
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_key: Option<PathBuf>,
    /// Serve an open cluster, without TLS and users, although other machines can reach it:
    /// for private networks only [env: BRECCIA_ALLOW_REMOTE]
    #[arg(long, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL")]
    pub(crate) allow_remote: Option<bool>,
    /// The log filter, such as info or breccia_node=debug [env: BRECCIA_LOG] [default: info]
    #[arg(long, value_name = "FILTER")]
    pub(crate) log: Option<String>,
    /// The log format [env: BRECCIA_LOG_FORMAT] [default: text]
    #[arg(long, value_name = "FORMAT")]
    pub(crate) log_format: Option<LogFormat>,
}

/// How nodes learn which of the others live.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum MembershipChoice {
    /// By gossip over UDP.
    #[default]
    Gossip,
    /// By TCP connections.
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

/// Of which keys the Redis protocol tells.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RespKeys {
    /// Keys of the whole cluster.
    #[default]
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

/// How log lines look.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    /// Lines of text.
    #[default]
    Text,
    /// One JSON document per line.
    Json,
}

/// A node's configuration, complete and checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Config {
    /// The data directory.
    pub(crate) data: PathBuf,
    /// Where gRPC and REST are served.
    pub(crate) http: SocketAddr,
    /// Where the Redis protocol is served.
    pub(crate) resp: SocketAddr,
    /// Of which keys it tells.
    pub(crate) resp_keys: RespKeys,
    /// Where other nodes are listened for.
    pub(crate) peer: SocketAddr,
    /// Nodes of the cluster to join.
    pub(crate) join: Vec<String>,
    /// Why some values of `--join` were ignored, to be logged.
    pub(crate) join_ignored: Vec<String>,
    /// The host under which others reach the node, if not that of the addresses.
    pub(crate) advertise: Option<String>,
    /// What the node shares failures with; may be empty.
    pub(crate) zone: String,
    /// How the node learns which of the others live.
    pub(crate) membership: MembershipChoice,
    /// The shard count, if it was given.
    pub(crate) shards: Option<u32>,
    /// The replica count, if it was given.
    pub(crate) replicas: Option<u8>,
    /// The memory budget in bytes.
    pub(crate) memory_bytes: usize,
    /// Threads of each kind, at least one.
    pub(crate) threads: usize,
    /// Free disk space below which writes are refused, in bytes.
    pub(crate) disk_reserve_bytes: Option<u64>,
    /// When writes are acknowledged.
    pub(crate) fsync: FsyncPolicy,
    /// Whether users and nodes must prove who they are, as other machines can reach this one and nobody has
    /// allowed them all.
    pub(crate) requires_users: bool,
    /// More names for the certificate that the node makes.
    pub(crate) tls_names: Vec<String>,
    /// The files of the certificate for clients, and of its key.
    pub(crate) tls: Option<(PathBuf, PathBuf)>,
    /// The filter of log lines.
    pub(crate) log: String,
    /// The look of log lines.
    pub(crate) log_format: LogFormat,
}

impl Settings {
    /// The settings of this source, and those of `other` where this one is silent.
    #[must_use]
    pub(crate) fn or(self, other: Self) -> Self {
        Self {
            data: self.data.or(other.data),
            http: self.http.or(other.http),
            resp: self.resp.or(other.resp),
            resp_keys: self.resp_keys.or(other.resp_keys),
            peer: self.peer.or(other.peer),
            join: if self.join.is_empty() { other.join } else { self.join },
            advertise: self.advertise.or(other.advertise),
            zone: self.zone.or(other.zone),
            membership: self.membership.or(other.membership),
            shards: self.shards.or(other.shards),
            replicas: self.replicas.or(other.replicas),
            memory: self.memory.or(other.memory),
            threads: self.threads.or(other.threads),
            disk_reserve: self.disk_reserve.or(other.disk_reserve),
            fsync: self.fsync.or(other.fsync),
            tls_names: if self.tls_names.is_empty() { other.tls_names } else { self.tls_names },
            tls_cert: self.tls_cert.or(other.tls_cert),
            tls_key: self.tls_key.or(other.tls_key),
            allow_remote: self.allow_remote.or(other.allow_remote),
            log: self.log.or(other.log),
            log_format: self.log_format.or(other.log_format),
        }
    }

    /// The settings of the environment, which `variable` looks up. An empty variable is
    /// as good as none.
    ///
    /// # Errors
    /// [`Failure`] naming the variable that is not valid.
    pub(crate) fn from_environment(
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, Failure> {
        let text = |name: &str| variable(name).filter(|value| !value.is_empty());
        let parsed = Parsed { text: &text };
        let list = |name: &str| {
            let items = |list: String| list.split(',').map(|item| item.trim().to_owned()).collect();
            text(name).map(items).unwrap_or_default()
        };
        Ok(Self {
            data: text("BRECCIA_DATA").map(PathBuf::from),
            http: text("BRECCIA_HTTP"),
            resp: text("BRECCIA_RESP"),
            resp_keys: parsed.choice("BRECCIA_RESP_KEYS", "cluster or node")?,
            peer: text("BRECCIA_PEER"),
            join: list("BRECCIA_JOIN"),
            tls_names: list("BRECCIA_TLS_NAMES"),
            advertise: text("BRECCIA_ADVERTISE"),
            zone: text("BRECCIA_ZONE"),
            membership: parsed.choice("BRECCIA_MEMBERSHIP", "gossip or static")?,
            shards: parsed.get("BRECCIA_SHARDS", "a whole number")?,
            replicas: parsed.get("BRECCIA_REPLICAS", "a whole number")?,
            memory: text("BRECCIA_MEMORY"),
            threads: parsed.get("BRECCIA_THREADS", "a whole number")?,
            disk_reserve: text("BRECCIA_DISK_RESERVE"),
            fsync: text("BRECCIA_FSYNC"),
            tls_cert: text("BRECCIA_TLS_CERT").map(PathBuf::from),
            tls_key: text("BRECCIA_TLS_KEY").map(PathBuf::from),
            allow_remote: parsed.get("BRECCIA_ALLOW_REMOTE", "true or false")?,
            log: text("BRECCIA_LOG"),
            log_format: parsed.choice("BRECCIA_LOG_FORMAT", "text or json")?,
        })
    }

    /// The settings of the file: of `named`, which must be there, else of `breccia.toml`
    /// in the working directory, if it is there.
    ///
    /// # Errors
    /// If the file cannot be read, or holds an unknown key or a value of the wrong type.
    pub(crate) fn from_file(named: Option<&Path>) -> Result<Self> {
        let path = named.unwrap_or(Path::new(FILE_DEFAULT));
        let text = match std::fs::read_to_string(path) {
            Ok(text) => text,
            Err(error) if named.is_none() && error.kind() == std::io::ErrorKind::NotFound => {
                return Ok(Self::default());
            }
            Err(error) => {
                let message = format!("cannot read the configuration {}", path.display());
                return Err(Failure::usage(format!("{message}: {error}")).into());
            }
        };
        Self::from_toml(&text).with_context(|| format!("in {}", path.display()))
    }

    /// The settings of a file's text.
    fn from_toml(text: &str) -> Result<Self, Failure> {
        toml::from_str(text)
            .map_err(|error| Failure::usage(join::without_tokens(&error.to_string())))
    }

    /// Checks what needs no default.
    fn check(&self) -> Result<(), Failure> {
        if let Some(shards) = self.shards
            && !(1..=SHARDS_MAX).contains(&shards)
        {
            return Err(Failure::usage(format!("--shards {shards}: use 1 to {SHARDS_MAX}")));
        }
        if let Some(replicas) = self.replicas
            && !(1..=REPLICAS_MAX).contains(&replicas)
        {
            return Err(Failure::usage(format!("--replicas {replicas}: use 1 to {REPLICAS_MAX}")));
        }
        if self.tls_cert.is_some() != self.tls_key.is_some() {
            let message = "--tls-cert and --tls-key belong together: give both, or neither";
            return Err(Failure::usage(message));
        }
        Ok(())
    }

    /// The complete configuration, with defaults where no source said anything.
    ///
    /// # Errors
    /// [`Failure`] saying which setting is not valid, or not available in this version.
    pub(crate) fn complete(self) -> Result<Config, Failure> {
        self.check()?;
        let remote = self.allow_remote.unwrap_or(false);
        let data = self.data.ok_or_else(|| {
            Failure::usage(
                "no data directory given: use --data DIR, BRECCIA_DATA, or `data` in breccia.toml",
            )
        })?;
        let threads = self.threads.unwrap_or_else(cores);
        if !(1..=THREADS_MAX).contains(&threads) {
            return Err(Failure::usage(format!("--threads {threads}: use 1 to {THREADS_MAX}")));
        }
        let peer = address("peer", self.peer.as_deref().unwrap_or(PEER_ADDRESS_DEFAULT))?;
        if peer.ip().is_unspecified() && self.advertise.is_none() {
            return Err(Failure::usage(format!(
                "--peer {peer} stands for every address of this machine: name the one that other \
                 nodes connect to with --advertise HOST",
            )));
        }
        let named = [&self.http, &self.resp].into_iter().flatten();
        let hosts = named.filter(|at| at.parse::<SocketAddr>().is_err());
        let hosts = hosts.filter_map(|at| Some(at.rsplit_once(':')?.0.to_owned()));
        let tls_names = hosts.chain(self.tls_names).collect();
        let http = address("http", self.http.as_deref().unwrap_or(HTTP_ADDRESS_DEFAULT))?;
        let resp = address("resp", self.resp.as_deref().unwrap_or(RESP_ADDRESS_DEFAULT))?;
        let (join, join_ignored) = join::read_all(&self.join, &data)?;
        Ok(Config {
            data,
            requires_users: !remote && [http, resp, peer].iter().any(|at| !at.ip().is_loopback()),
            tls_names,
            tls: self.tls_cert.zip(self.tls_key),
            http,
            resp,
            resp_keys: self.resp_keys.unwrap_or_default(),
            peer,
            join,
            join_ignored,
            advertise: self.advertise,
            zone: self.zone.unwrap_or_default(),
            membership: self.membership.unwrap_or_default(),
            shards: self.shards,
            replicas: self.replicas,
            memory_bytes: memory_bytes(self.memory.as_deref())?,
            threads,
            disk_reserve_bytes: self
                .disk_reserve
                .map(|text| parse_size(&text))
                .transpose()
                .map_err(|error| Failure::usage(format!("--disk-reserve: {error}")))?,
            fsync: match self.fsync {
                None => FsyncPolicy::default(),
                Some(text) => {
                    text.parse().map_err(|error| Failure::usage(format!("--fsync: {error}")))?
                }
            },
            log: self.log.unwrap_or_else(|| LOG_DEFAULT.to_owned()),
            log_format: self.log_format.unwrap_or_default(),
        })
    }
}

/// Reads environment variables into types.
struct Parsed<'a, F: Fn(&str) -> Option<String>> {
    text: &'a F,
}

impl<F: Fn(&str) -> Option<String>> Parsed<'_, F> {
    fn get<T: std::str::FromStr>(&self, name: &str, wanted: &str) -> Result<Option<T>, Failure> {
        match (self.text)(name) {
            None => Ok(None),
            Some(value) => match value.parse() {
                Ok(parsed) => Ok(Some(parsed)),
                Err(_) => Err(Failure::usage(format!("{name} is {value:?}: use {wanted}"))),
            },
        }
    }

    /// As [`Parsed::get`], of values that a flag knows by names.
    fn choice<T: clap::ValueEnum>(&self, name: &str, wanted: &str) -> Result<Option<T>, Failure> {
        let Some(value) = (self.text)(name) else { return Ok(None) };
        let chosen = T::from_str(&value, false);
        chosen.map(Some).map_err(|_| Failure::usage(format!("{name} is {value:?}: use {wanted}")))
    }
}

/// The memory budget in bytes.
fn memory_bytes(text: Option<&str>) -> Result<usize, Failure> {
    let Some(text) = text else {
        let fitting = budget::cgroup_limit_bytes().map_or(usize::MAX, budget::largest_within);
        return Ok(fitting.clamp(MEMORY_BYTES_MIN, MEMORY_BYTES_DEFAULT));
    };
    let bytes = parse_size(text).map_err(|error| Failure::usage(format!("--memory: {error}")))?;
    match usize::try_from(bytes) {
        Ok(bytes) if bytes >= MEMORY_BYTES_MIN => Ok(bytes),
        _ => {
            let least = show_size(u64::try_from(MEMORY_BYTES_MIN).unwrap_or(u64::MAX));
            Err(Failure::usage(format!("--memory {text}: a node needs at least {least}")))
        }
    }
}

/// Reads an address.
fn address(name: &str, text: &str) -> Result<SocketAddr, Failure> {
    let resolved = match text.parse() {
        Ok(address) => Some(address),
        Err(_) => text.to_socket_addrs().ok().and_then(|mut addresses| addresses.next()),
    };
    resolved.ok_or_else(|| {
        Failure::usage(format!(
            "--{name} {text:?} is not an address: use HOST:PORT, such as 127.0.0.1:7400"
        ))
    })
}

#[cfg(test)]
mod tests {
    use breccia_types::limits::{REPLICAS_DEFAULT, SHARDS_DEFAULT};

    use super::*;

    fn with_data() -> Settings {
        Settings { data: Some("d".into()), ..Settings::default() }
    }

    #[test]
    fn flags_win_over_environment_over_file_over_defaults() {
        let file = Settings::from_toml(
            "data = \"file\"\nshards = 3\nmemory = \"128MiB\"\nfsync = \"never\"\n",
        )
        .expect("valid");
        let environment = Settings::from_environment(|name| match name {
            "BRECCIA_DATA" => Some("environment".to_owned()),
            "BRECCIA_SHARDS" => Some("5".to_owned()),
            "BRECCIA_MEMORY" => Some(String::new()),
            _ => None,
        })
        .expect("valid");
        let flags = Settings { data: Some("flag".into()), ..Settings::default() };
        let config = flags.or(environment).or(file).complete().expect("complete");
        assert_eq!(config.data, PathBuf::from("flag"));
        assert_eq!(config.shards, Some(5));
        assert_eq!(config.memory_bytes, 128 << 20);
        assert_eq!(config.fsync, FsyncPolicy::Never);
        assert_eq!(config.http.to_string(), HTTP_ADDRESS_DEFAULT);
    }

    #[test]
    fn an_unknown_key_of_the_file_is_named() {
        let error = Settings::from_toml("dta = \"x\"").expect_err("unknown").to_string();
        assert!(error.contains("dta"), "{error}");
    }

    #[test]
    fn a_wrong_environment_variable_is_named() {
        let error = Settings::from_environment(|name| {
            (name == "BRECCIA_SHARDS").then(|| "many".to_owned())
        })
        .expect_err("no number")
        .to_string();
        assert!(error.contains("BRECCIA_SHARDS") && error.contains("many"), "{error}");
    }

    #[test]
    fn what_cannot_be_a_cluster_is_refused_with_what_to_say_instead() {
        let join = Settings { join: vec!["somewhere".into()], ..with_data() };
        let message = join.complete().expect_err("no address").to_string();
        assert!(message.contains("--peer address of a node"), "{message}");
        let everywhere =
            Settings { peer: Some("0.0.0.0:7401".into()), allow_remote: Some(true), ..with_data() };
        let message = everywhere.clone().complete().expect_err("every address").to_string();
        assert!(message.contains("--advertise"), "{message}");
        let named = Settings { advertise: Some("n1.example".into()), ..everywhere };
        assert!(named.complete().is_ok());
        let replicas = Settings { replicas: Some(0), ..with_data() };
        assert!(replicas.complete().is_err());
    }

    #[test]
    fn who_comes_from_other_machines_signs_in_unless_a_flag_allows_all() {
        let allowed = |settings| Settings { allow_remote: Some(true), ..settings };
        for open in [
            Settings { http: Some("0.0.0.0:0".into()), ..with_data() },
            Settings { resp: Some("10.0.0.1:0".into()), ..with_data() },
            Settings { peer: Some("10.0.0.1:0".into()), ..with_data() },
        ] {
            assert!(open.clone().complete().expect("valid").requires_users);
            assert!(!allowed(open).complete().expect("valid").requires_users);
        }
        assert!(!with_data().complete().expect("valid").requires_users);
    }

    #[test]
    fn values_out_of_range_are_refused() {
        for settings in [
            Settings::default(),
            Settings { memory: Some("1m".into()), ..with_data() },
            Settings { memory: Some("much".into()), ..with_data() },
            Settings { disk_reserve: Some("some".into()), ..with_data() },
            Settings { shards: Some(0), ..with_data() },
            Settings { threads: Some(0), ..with_data() },
            Settings { fsync: Some("sometimes".into()), ..with_data() },
            Settings { http: Some("here".into()), ..with_data() },
            Settings { tls_cert: Some("without.key".into()), ..with_data() },
        ] {
            assert!(settings.complete().is_err());
        }
    }
    #[test]
    fn the_manual_and_the_packaged_file_have_every_setting_and_its_default() {
        let page = include_str!("../../../../docs/operate.md");
        let file = include_str!("../../../../packaging/breccia.toml");
        let command = Settings::augment_args(clap::Command::new("settings"));
        let keys: Vec<String> = command
            .get_arguments()
            .filter_map(|argument| Some(argument.get_long()?.replace('-', "_")))
            .collect();
        for key in &keys {
            let row =
                format!("| `--{}` | `BRECCIA_{}` |", key.replace('_', "-"), key.to_uppercase());
            assert!(page.contains(&row), "docs/operate.md lacks {row}");
        }
        let uncommented = file.lines().map(|line| line.strip_prefix("# ").unwrap_or(line));
        let settings = uncommented.filter(|line| {
            line.split_once(" = ").is_some_and(|(key, _)| keys.iter().any(|known| known == key))
        });
        let text = settings.collect::<Vec<_>>().join("\n");
        assert_eq!(text.lines().count(), keys.len(), "{text}");
        let shown = Settings::from_toml(&text).expect("valid");
        // Defaults that depend on the machine, and names that are examples.
        let shown = Settings { threads: None, disk_reserve: None, advertise: None, ..shown };
        let shown = Settings { tls_cert: None, tls_key: None, ..shown };
        let silent = Settings { data: shown.data.clone(), ..Settings::default() };
        let defaults = Config {
            shards: Some(SHARDS_DEFAULT),
            replicas: Some(REPLICAS_DEFAULT),
            ..silent.complete().expect("complete")
        };
        assert_eq!(shown.complete().expect("complete"), defaults);
    }
}
