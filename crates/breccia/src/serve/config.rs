//! The configuration of a node, from flags, environment variables, a file and defaults.
//!
//! Each setting is taken from the first source that gives it: the flag, the environment variable,
//! the file (`--config FILE`, or else `breccia.toml` in the working directory if it exists), the
//! default. An unknown key in the file is an error.
//!
//! `settings.rs` declares the settings. This file validates them and builds a [`Config`].

mod backup;
mod discovery;
mod join;
mod settings;
mod value;

use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;

use breccia_command::exit::Failure;
use breccia_command::units::{parse_bandwidth, parse_duration, parse_size, show_size};
use breccia_node::{Discovery, FsyncPolicy, Weight, cores};
use breccia_resources::budget;
use breccia_server::http::Origin;
use breccia_types::limits::{
    MEMORY_BYTES_DEFAULT, MEMORY_BYTES_MIN, REPLICAS_MAX, SHARDS_MAX, THREADS_MAX,
};

pub(crate) use self::backup::{BackupSettings, NO_KEY, open_store};
pub(crate) use self::join::{belongs_to_cluster, cluster_of};
pub(crate) use self::settings::Settings;
pub(crate) use self::value::LogFormat;
use self::value::{MembershipChoice, RespKeys};

/// The complete and validated configuration of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Config {
    /// The data directory.
    pub(crate) data: PathBuf,
    /// Where gRPC and REST are served.
    pub(crate) http: SocketAddr,
    /// Where the Redis protocol is served.
    pub(crate) resp: SocketAddr,
    /// Where the standalone endpoint of the Redis protocol is served, if anywhere.
    pub(crate) resp_standalone: Option<SocketAddr>,
    /// Additional names of the master, for Sentinel clients.
    pub(crate) sentinel_names: Vec<String>,
    /// The keys that SCAN, KEYS and DBSIZE cover.
    pub(crate) resp_keys: RespKeys,
    /// Where the PostgreSQL protocol is served, if anywhere.
    pub(crate) postgres: Option<SocketAddr>,
    /// The listen address for other nodes.
    pub(crate) peer: SocketAddr,
    /// Join tokens, or peer addresses of the cluster to join.
    pub(crate) join: Vec<String>,
    /// Why some values of `--join` were ignored, to be logged.
    pub(crate) join_ignored: Vec<String>,
    /// How a new node without `--join` finds its cluster.
    pub(crate) discovery: Discovery,
    /// The host that clients and other nodes connect to, if it differs from the listen addresses.
    pub(crate) advertise: Option<String>,
    /// The failure domain; may be empty.
    pub(crate) zone: String,
    pub(crate) weight: Weight,
    pub(crate) holds_upgrade: bool,
    /// How the node detects which other nodes are alive.
    pub(crate) membership: MembershipChoice,
    /// The shard count, if it was given.
    pub(crate) shards: Option<u32>,
    /// The replica count, if it was given.
    pub(crate) replicas: Option<u8>,
    /// The memory budget in bytes.
    pub(crate) memory_bytes: usize,
    /// The number of threads of each kind, at least one.
    pub(crate) threads: usize,
    /// The free disk space below which writes are rejected, in bytes.
    pub(crate) disk_reserve_bytes: Option<u64>,
    pub(crate) copy_bytes_per_second: u64,
    /// The disk space for the temporary files of queries, in bytes.
    pub(crate) query_disk_bytes: u64,
    /// When writes are synced to disk.
    pub(crate) fsync: FsyncPolicy,
    /// Whether clients and nodes must authenticate: other machines can reach this node, and
    /// `--allow-remote` is not set.
    pub(crate) requires_users: bool,
    /// Additional names for the certificate that the node issues.
    pub(crate) tls_names: Vec<String>,
    /// The files of the certificate for clients, and of its key.
    pub(crate) tls: Option<(PathBuf, PathBuf)>,
    /// The origins whose pages may call the node.
    pub(crate) cors_origins: Vec<Origin>,
    /// Where backups are stored, and how.
    pub(crate) backup: BackupSettings,
    /// The duration from which a request is recorded as slow, if any is.
    pub(crate) slow_threshold: Option<Duration>,
    /// The log filter.
    pub(crate) log: String,
    /// The log format.
    pub(crate) log_format: LogFormat,
}

impl Settings {
    /// Validates the settings that do not depend on a default.
    fn check(&self) -> Result<(), Failure> {
        if let Some(shards) = self.shards
            && !(1..=SHARDS_MAX).contains(&shards)
        {
            return Err(Failure::usage(format!("--shards {shards}: use 1 to {SHARDS_MAX}")));
        }
        if let Some(weight) = self.weight.filter(|weight| Weight::new(*weight).is_none()) {
            return Err(Failure::usage(format!(
                "--weight {weight}: use 1 to {}",
                Weight::MAX.get()
            )));
        }
        if let Some(replicas) = self.replicas
            && !(1..=REPLICAS_MAX).contains(&replicas)
        {
            return Err(Failure::usage(format!("--replicas {replicas}: use 1 to {REPLICAS_MAX}")));
        }
        if self.postgres.is_some() && !cfg!(feature = "sql") {
            let message =
                "--postgres requires SQL: add the feature \"sql\" to breccia in Cargo.toml";
            return Err(Failure::usage(message));
        }
        if self.tls_cert.is_some() != self.tls_key.is_some() {
            let message = "--tls-cert and --tls-key must be given together";
            return Err(Failure::usage(message));
        }
        Ok(())
    }

    /// The host names in the addresses for clients, followed by `--tls-names`.
    fn certificate_names(&self) -> Vec<String> {
        let named = [&self.http, &self.resp, &self.resp_standalone, &self.postgres];
        let hosts = named.into_iter().flatten().filter(|at| at.parse::<SocketAddr>().is_err());
        let hosts = hosts.filter_map(|at| Some(at.rsplit_once(':')?.0.to_owned()));
        hosts.chain(self.tls_names.iter().cloned()).collect()
    }

    /// Applies the defaults and validates the result.
    ///
    /// # Errors
    /// [`Failure`] with the name of the setting that is not valid.
    pub(crate) fn complete(self) -> Result<Config, Failure> {
        self.check()?;
        let remote = self.allow_remote()?;
        let data = self.data.clone().ok_or_else(|| {
            Failure::usage(
                "no data directory given: use --data DIR, BRECCIA_DATA, or `data` in breccia.toml",
            )
        })?;
        let threads = self.threads.unwrap_or_else(cores);
        if !(1..=THREADS_MAX).contains(&threads) {
            return Err(Failure::usage(format!("--threads {threads}: use 1 to {THREADS_MAX}")));
        }
        let peer = address("peer", &self.peer()?)?;
        if peer.ip().is_unspecified() && self.advertise.is_none() {
            return Err(Failure::usage(format!(
                "--peer {peer} listens on every address of this machine: use --advertise HOST to \
                 specify the one that other nodes connect to",
            )));
        }
        let http = address("http", &self.http()?)?;
        let resp = address("resp", &self.resp()?)?;
        let standalone = self.resp_standalone.as_ref().map(|at| address("resp-standalone", at));
        let resp_standalone = standalone.transpose()?;
        let postgres = self.postgres.as_ref().map(|at| address("postgres", at)).transpose()?;
        let (join, join_ignored) = join::read_all(&self.join, &data)?;
        let disk_reserve_bytes = self.disk_reserve.as_deref().map(parse_size).transpose();
        let fsync = self.fsync()?.parse::<FsyncPolicy>();
        let mut addresses = [http, resp, peer].into_iter().chain(resp_standalone).chain(postgres);
        let requires_users = !remote && addresses.any(|at| !at.ip().is_loopback());
        Ok(Config {
            data,
            requires_users,
            discovery: discovery::read(&self.peers, self.secret.as_deref(), requires_users)?,
            slow_threshold: slow_threshold(&self.slow_threshold()?)?,
            tls_names: self.certificate_names(),
            cors_origins: cors_origins(&self.cors_origins)?,
            http,
            resp,
            resp_standalone,
            postgres,
            sentinel_names: self.sentinel_names.clone(),
            resp_keys: self.resp_keys()?,
            peer,
            join,
            join_ignored,
            membership: self.membership()?,
            shards: self.shards,
            replicas: self.replicas,
            weight: self.weight.and_then(Weight::new).unwrap_or_default(),
            holds_upgrade: self.hold_upgrade()?,
            memory_bytes: memory_bytes(self.memory.as_deref())?,
            threads,
            disk_reserve_bytes: disk_reserve_bytes
                .map_err(|error| Failure::usage(format!("--disk-reserve: {error}")))?,
            query_disk_bytes: parse_size(&self.query_disk()?)
                .map_err(|error| Failure::usage(format!("--query-disk: {error}")))?,
            copy_bytes_per_second: parse_bandwidth("--copy-bandwidth", &self.copy_bandwidth()?)?
                .unwrap_or(u64::MAX),
            fsync: fsync.map_err(|error| Failure::usage(format!("--fsync: {error}")))?,
            backup: BackupSettings::of(&self)?,
            log: self.log()?,
            log_format: self.log_format()?,
            tls: self.tls_cert.zip(self.tls_key),
            advertise: self.advertise,
            zone: self.zone.unwrap_or_default(),
        })
    }
}

fn cors_origins(texts: &[String]) -> Result<Vec<Origin>, Failure> {
    let parse = |text: &String| {
        text.parse().map_err(|error| Failure::usage(format!("--cors-origins {text:?}: {error}")))
    };
    texts.iter().filter(|text| !text.is_empty()).map(parse).collect()
}

fn slow_threshold(text: &str) -> Result<Option<Duration>, Failure> {
    let threshold = (text.trim() != "never").then(|| parse_duration(text)).transpose();
    threshold.map_err(|error| Failure::usage(format!("--slow-threshold: {error}, or never")))
}

/// The memory budget in bytes.
fn memory_bytes(text: Option<&str>) -> Result<usize, Failure> {
    let Some(text) = text else {
        let fitting =
            budget::machine_bytes().map(|it| budget::for_machine(it, MEMORY_BYTES_DEFAULT));
        return Ok(fitting.unwrap_or(MEMORY_BYTES_DEFAULT).max(MEMORY_BYTES_MIN));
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

/// Parses an address, resolving its host name if it has one.
fn address(name: &str, text: &str) -> Result<SocketAddr, Failure> {
    let resolved = match text.parse() {
        Ok(address) => Some(address),
        Err(_) => text.to_socket_addrs().ok().and_then(|mut addresses| addresses.next()),
    };
    resolved.ok_or_else(|| {
        Failure::usage(format!(
            "--{name} {text:?} is not a valid address: use HOST:PORT, such as 127.0.0.1:7400"
        ))
    })
}

#[cfg(test)]
mod tests {
    use breccia_command::client::HTTP_ADDRESS_DEFAULT;
    use breccia_types::limits::REPLICAS_DEFAULT;
    use clap::Args;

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
            #[cfg(feature = "sql")]
            Settings { postgres: Some("10.0.0.1:0".into()), ..with_data() },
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
            Settings { postgres: Some("here".into()), ..with_data() },
            Settings { cors_origins: vec!["localhost:5173".into()], ..with_data() },
            Settings { tls_cert: Some("without.key".into()), ..with_data() },
            Settings { backup_url: Some("without-key".into()), ..with_data() },
        ] {
            assert!(settings.complete().is_err());
        }
    }

    #[test]
    fn the_manual_and_the_packaged_file_have_every_setting_and_its_default() {
        let page = include_str!("../../../../docs/settings.md");
        let file = include_str!("../../../../packaging/breccia.toml");
        let command = Settings::augment_args(clap::Command::new("settings"));
        let keys: Vec<String> = command
            .get_arguments()
            .filter_map(|argument| Some(argument.get_long()?.replace('-', "_")))
            .collect();
        for key in &keys {
            let row =
                format!("| `--{}` | `BRECCIA_{}` |", key.replace('_', "-"), key.to_uppercase());
            assert!(page.contains(&row), "docs/settings.md lacks {row}");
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
        let shown = Settings { tls_cert: None, tls_key: None, resp_standalone: None, ..shown };
        let shown = Settings { memory: None, shards: None, postgres: None, ..shown };
        let shown = Settings { backup_url: None, backup_key: None, secret: None, ..shown };
        let silent = Settings { data: shown.data.clone(), ..Settings::default() };
        let defaults =
            Config { replicas: Some(REPLICAS_DEFAULT), ..silent.complete().expect("complete") };
        assert_eq!(shown.complete().expect("complete"), defaults);
    }
}
