//! One node: a process, its data, and its log.

use std::fs::{self, File};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail};
use tokio::time::sleep;

use super::network::Network;
use super::syncs::MARKERS;
use super::{
    Address, ClusterConfig, HTTP_PORT, MEMORY_BUDGET_BYTES, OPEN_FILES_MAX, PEER_PORT, POLL_EVERY,
    RESP_PORT,
};
use crate::http::HttpConnection;
use crate::process::{Process, Signal, in_folder, preload};

/// How long the system may take to end a process that was killed.
const KILLED_WITHIN: Duration = Duration::from_secs(60);

/// Makes the library that changes what time a process sees, if it is not there yet.
fn wrong_clock(folder: &Path) -> Result<PathBuf> {
    let library = folder.join("clock.so");
    if !library.exists() {
        let made = preload(include_str!("clock.c"), &library);
        made.context("clock faults require a C compiler named cc")?;
    }
    Ok(library)
}

/// Makes the wall clock of a command start at `now`. The library that does so is kept in `folder`.
///
/// # Errors
/// If the library cannot be compiled, or a time is before 1970.
pub fn set_wall_clock(command: &mut Command, folder: &Path, now: SystemTime) -> Result<()> {
    let seconds =
        |at: SystemTime| anyhow::Ok(i64::try_from(at.duration_since(UNIX_EPOCH)?.as_secs())?);
    let ahead = seconds(now)? - seconds(SystemTime::now())?;
    command.env("LD_PRELOAD", wrong_clock(folder)?).env("CLOCK_AHEAD", ahead.to_string());
    Ok(())
}

/// What the files of a folder that count take on the disk. What vanishes meanwhile takes nothing.
fn bytes_in(folder: &Path, counts: fn(&Path) -> bool) -> u64 {
    let entries = fs::read_dir(folder).into_iter().flatten().filter_map(Result::ok);
    let bytes = entries.map(|entry| match entry.metadata() {
        Ok(found) if found.is_dir() => bytes_in(&entry.path(), counts),
        Ok(found) if counts(&entry.path()) => found.blocks() * 512,
        _ => 0,
    });
    bytes.sum()
}

/// A node.
pub(super) struct Node {
    pub(super) number: usize,
    pub(super) address: Address,
    pub(super) peer: SocketAddr,
    pub(super) home: PathBuf,
    pub(super) data: PathBuf,
    /// The library that delays its syncs, if it is to be preloaded.
    pub(super) sync_library: Option<PathBuf>,
    /// How far its clock is ahead, in seconds.
    pub(super) clock_ahead: i64,
    /// Whether it joins others when it has no data. The first node founds the cluster, but
    /// only once.
    joins: bool,
    /// What it joins by, if not by addresses.
    pub(super) token: Option<String>,
    /// The zone, if the cluster has zones.
    pub(super) zone: Option<String>,
    /// Additional environment variables.
    environment: Vec<(String, String)>,
    process: Option<Process>,
}

impl Node {
    pub(super) fn new(
        number: usize,
        home: PathBuf,
        data: PathBuf,
        at: IpAddr,
        environment: Vec<(String, String)>,
    ) -> Self {
        Self {
            number,
            address: Address {
                http: SocketAddr::new(at, HTTP_PORT),
                resp: SocketAddr::new(at, RESP_PORT),
            },
            peer: SocketAddr::new(at, PEER_PORT),
            home,
            data,
            sync_library: None,
            clock_ahead: 0,
            joins: number > 0,
            token: None,
            zone: None,
            environment,
            process: None,
        }
    }

    /// Starts it. Without peers it stands alone.
    pub(super) fn start(
        &mut self,
        config: &ClusterConfig,
        peers: &[SocketAddr],
        network: Option<&Network>,
    ) -> Result<()> {
        if self.process.is_some() {
            bail!("node {} is already running", self.number);
        }
        let log = File::options().create(true).append(true).open(self.log())?;
        let command = match network {
            Some(network) => network.command_in(self.number, &config.binary)?,
            None => Command::new(&config.binary),
        };
        let mut command = in_folder(command, &self.home);
        let mut libraries = Vec::new();
        if let Some(library) = &self.sync_library {
            libraries.push(library.clone());
            command.envs(MARKERS.map(|(_, name)| (name, self.home.join(name))));
        }
        if self.clock_ahead != 0 {
            libraries.push(wrong_clock(&self.home)?);
            command.env("CLOCK_AHEAD", self.clock_ahead.to_string());
        }
        if !libraries.is_empty() {
            command.env("LD_PRELOAD", std::env::join_paths(libraries)?);
        }
        command
            .args(self.arguments(config, peers))
            .envs(self.environment.iter().cloned())
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        let started = Process::start(&mut command);
        let process =
            started.with_context(|| format!("cannot start {}", config.binary.display()))?;
        process.limit_open_files(OPEN_FILES_MAX)?;
        self.process = Some(process);
        Ok(())
    }

    /// The id of its process, if it is running.
    pub(super) fn id(&self) -> Option<u32> {
        self.process.as_ref().map(Process::id)
    }

    fn arguments(&self, config: &ClusterConfig, peers: &[SocketAddr]) -> Vec<String> {
        let data = self.data.display().to_string();
        let mut arguments: Vec<String> =
            ["serve", "--fsync", "always", "--data", &data].map(str::to_owned).into();
        let mut add = |name: &str, value: String| arguments.extend([name.to_owned(), value]);
        add("--memory", format!("{}MiB", MEMORY_BUDGET_BYTES >> 20));
        add("--http", self.address.http.to_string());
        add("--resp", self.address.resp.to_string());
        add("--shards", config.shards.to_string());
        add("--peer", self.peer.to_string());
        if let Some(zone) = &self.zone {
            add("--zone", zone.clone());
            if let Some(first) = peers.first().filter(|_| self.joins) {
                add("--join", first.to_string());
            }
        } else if !peers.is_empty() {
            add("--replicas", (peers.len() + 1).to_string());
            self.token.iter().for_each(|token| add("--join", token.clone()));
            for peer in peers.iter().filter(|_| self.joins && self.token.is_none()) {
                add("--join", peer.to_string());
            }
        }
        if config.has_network {
            arguments.push("--allow-remote".to_owned());
        }
        let ip = self.peer.ip().to_string();
        arguments.extend(config.more.iter().map(|argument| argument.replace("{ip}", &ip)));
        arguments
    }

    /// What its data takes on the disk.
    pub(super) fn disk_bytes(&self) -> u64 {
        bytes_in(&self.data, |_| true)
    }

    /// What the files take that hold its rows: those of its database, without any log.
    pub(super) fn row_bytes(&self) -> u64 {
        let holds_rows = |file: &Path| file.extension().is_some_and(|end| end == "sst");
        bytes_in(&self.data.join("db"), holds_rows)
    }

    fn log(&self) -> PathBuf {
        self.home.join("log")
    }

    pub(super) async fn kill(&mut self) -> Result<()> {
        if self.process.is_some() {
            self.end_by(Signal::KILL, KILLED_WITHIN).await?;
        }
        Ok(())
    }

    pub(super) async fn terminate(&mut self, within: Duration) -> Result<()> {
        let status = self.end_by(Signal::TERM, within).await?;
        if !status.success() {
            bail!("node {} exited with {status} after SIGTERM", self.number);
        }
        Ok(())
    }

    /// Sends a signal and waits until the process has ended. One that does not end in time is killed.
    async fn end_by(&mut self, signal: Signal, within: Duration) -> Result<ExitStatus> {
        self.signal(signal)?;
        let mut process = self.process.take().context("the node is not running")?;
        let start = Instant::now();
        while start.elapsed() < within {
            if let Some(status) = process.ended()? {
                return Ok(status);
            }
            sleep(POLL_EVERY).await;
        }
        bail!("node {} did not exit within {within:?} after {signal:?}", self.number)
    }

    pub(super) fn signal(&self, signal: Signal) -> Result<()> {
        let process = self.process.as_ref();
        let process = process.with_context(|| format!("node {} is not running", self.number))?;
        Ok(process.signal(signal)?)
    }

    pub(super) fn wipe(&mut self) -> Result<()> {
        self.joins = true;
        let data = &self.data;
        fs::remove_dir_all(data).with_context(|| format!("cannot remove {}", data.display()))
    }

    pub(super) async fn is_ready(&self, deadline: Duration) -> bool {
        let reply = HttpConnection::get(self.address.http, "/health/ready", deadline).await;
        reply.is_ok_and(|reply| reply.status == 200)
    }

    /// How the process ended, if it should run and does not. Told once.
    pub(super) fn ended_by_itself(&mut self) -> Option<String> {
        let status = self.process.as_mut()?.ended().ok()??;
        self.process = None;
        let log = self.read_log();
        let last: Vec<&str> = log.lines().rev().take(3).collect();
        Some(format!(
            "{status}; last log lines: {}",
            last.into_iter().rev().collect::<Vec<_>>().join(" / ")
        ))
    }

    fn read_log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.log()).unwrap_or_default()).into_owned()
    }

    /// Panics in the log.
    pub(super) fn panics(&self) -> Vec<String> {
        let log = self.read_log();
        let lines = log.lines().filter(|line| line.contains("panicked at"));
        lines.map(|line| format!("node {}: {line}", self.number)).collect()
    }
}
