//! `serve`: runs a node until it receives a signal.

mod admin_socket;
pub(crate) mod config;
pub(crate) mod dev;
mod first_admin;
mod listeners;
pub(crate) mod logging;
mod open;
#[cfg(feature = "sql")]
mod postgres;
mod restore;
pub(crate) mod sample;

use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process;
use std::time::Duration;

use anyhow::{Context, Result};
use breccia_command::exit::{Exit, Failure};
use breccia_command::signals::Signals;
use breccia_node::restore::ClusterRestore;
use breccia_node::{Node, ShardRole, Snapshots};
use breccia_resources::budget;
use breccia_server::{Certificate, Extensions, http, resp};
use breccia_types::limits::SHUTDOWN_GRACE;
use breccia_types::{AccessMode, Actor, RequestError};
use clap::Args;
use futures::FutureExt;
use sd_notify::NotifyState;
use tokio::net::TcpListener;
use tokio::runtime::{self, Runtime};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::program::Program;
use crate::serve::admin_socket::AdminSocket;
use crate::serve::config::{Config, Settings};
use crate::serve::listeners::{Listeners, cannot_listen};
use crate::serve::restore::RestoreArgs;

/// The time that front ends get beyond their own grace period before they are aborted.
const FRONT_END_MARGIN: Duration = Duration::from_secs(2);

/// How long a node without a majority waits for its services before it announces its addresses. The
/// services need a majority, whose other nodes may start only after this one.
const SERVICES_AWAITED: Duration = Duration::from_secs(3);
/// How many times a node that reaches a majority waits for [`SERVICES_AWAITED`].
const SERVICES_WAITS_MAX: u32 = 20;

const FRONT_END_FAILED: &str = "a front end failed";

/// The number of threads for disk I/O and other blocking work. Services have their own threads.
const BLOCKING_THREADS: usize = 512;

/// Arguments of `serve`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each setting is taken from the first of these sources that defines it: the option, its environment \
variable, the configuration file, the default. The file is breccia.toml in the working directory, \
or the one given with --config. Its keys are the names of the options with _ instead of -, such as \
allow_remote = true.

A node with an empty data directory bootstraps a new cluster, or joins an existing one with \
--join. With --peers and --secret, all nodes can have the same settings. On later starts, it finds its cluster automatically.

If other machines can reach one of the node's addresses, a new cluster requires TLS and \
authentication. The data directory then contains the token of the first user (admin.token) and the \
CA certificate that clients must trust (ca.pem).

The node prints its addresses on standard output, one per line (`http ADDRESS`, `resp ADDRESS`, \
`peer ADDRESS`, and those of the optional ports), followed by `ready`. \
SIGINT or SIGTERM stops the node after the requests in \
flight have finished. A second signal stops it immediately; with --fsync always, no acknowledged \
write is lost.")]
pub(crate) struct ServeArgs {
    #[command(flatten)]
    settings: Settings,
    /// The configuration file [default: breccia.toml, if it exists]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    restore: RestoreArgs,
}

/// Runs a node.
pub(crate) fn run(args: ServeArgs, program: &Program) -> Result<Exit> {
    let config = layered(args.settings, args.config)?.complete()?;
    logging::start(&config)?;
    warn_if_memory_is_short(&config);
    let runtime = runtime(&config)?;
    let ended = runtime.block_on(async {
        let mut signals = Signals::listen()?;
        let starting = async {
            let with_peers = args.restore.with_peers(&config)?;
            if with_peers.is_none() {
                args.restore.run(&config, program).await?;
            }
            let mut running = Running::start_from(with_peers, &config, program).await?;
            restore::finish(running.node(), &config).await;
            if let Err(error) = running.wait_for_services().await {
                running.shut_down().await;
                return Err(error);
            }
            anyhow::Ok(running)
        };
        let running = tokio::select! {
            running = starting => running?,
            () = signals.next() => return Ok(Exit::Done),
        };
        running.announce()?;
        running.until_signal(&mut signals).await
    });
    runtime.shutdown_background();
    ended
}

/// Builds the runtime that serves requests.
pub(crate) fn runtime(config: &Config) -> io::Result<Runtime> {
    let mut runtime = runtime::Builder::new_multi_thread();
    runtime
        .worker_threads(config.threads)
        .max_blocking_threads(BLOCKING_THREADS)
        .enable_all()
        .build()
}

/// Merges the settings from the flags, the environment and the file, in that order of precedence.
///
/// # Errors
/// If the environment or the file is not valid.
pub(crate) fn layered(flags: Settings, file: Option<PathBuf>) -> Result<Settings> {
    let environment = Settings::from_environment(|name| std::env::var(name).ok())?;
    let file = Settings::from_file(file.as_deref())?;
    Ok(flags.or(environment).or(file))
}

/// A running node and its front ends.
pub(crate) struct Running {
    node: Node,
    /// Where gRPC and REST are served.
    pub(crate) http: SocketAddr,
    /// Where the Redis protocol is served.
    pub(crate) resp: SocketAddr,
    /// Where the standalone endpoint of the Redis protocol is served, if anywhere.
    pub(crate) resp_standalone: Option<SocketAddr>,
    /// Where the PostgreSQL protocol is served, if anywhere.
    pub(crate) postgres: Option<SocketAddr>,
    /// Where other nodes reach this one.
    pub(crate) peer: String,
    stop: CancellationToken,
    front_ends: JoinSet<Result<()>>,
    /// Receives a message when the services are open, and is closed if they cannot be opened.
    opened: Option<oneshot::Receiver<()>>,
    _admin: Option<AdminSocket>,
}

impl Running {
    /// Opens the node and starts its front ends.
    ///
    /// # Errors
    /// If the data directory or an address cannot be used.
    pub(crate) async fn start(config: &Config, program: &Program) -> Result<Self> {
        Self::start_from(None, config, program).await
    }

    /// Like [`Running::start`], for a cluster that may first have to be restored.
    async fn start_from(
        restore: Option<ClusterRestore>,
        config: &Config,
        program: &Program,
    ) -> Result<Self> {
        // Bind first, so that a node that cannot serve neither joins nor bootstraps a cluster.
        let listeners = Listeners::bind(config).await?;
        let extensions = Extensions::default().with_services(program.services());
        let extensions = extensions.with_page(program.html());
        let extensions = extensions.with_cors_origins(config.cors_origins.clone());
        let node = open::open_node(config, &extensions, &listeners, restore).await?;
        warn_if_open(config, &node);
        if !extensions.has_services() && !config.holds_upgrade {
            node.cluster().release_upgrade().await;
        }
        let serving = Self::serve(node.clone(), config, extensions.clone(), listeners).await;
        match serving {
            Ok(mut running) => {
                if extensions.has_services() {
                    running.open_services(extensions, config.holds_upgrade);
                }
                Ok(running)
            }
            Err(error) => {
                node.shutdown().await;
                Err(error)
            }
        }
    }

    /// Opens the program's services in the background, because they need a majority and other
    /// requests may not. Calls to the services wait until they are open.
    fn open_services(&mut self, extensions: Extensions, holds_upgrade: bool) {
        let (node, stop) = (self.node.clone(), self.stop.clone());
        let (report_open, opened) = oneshot::channel();
        self.opened = Some(opened);
        self.front_ends.spawn(async move {
            let ended = stop.run_until_cancelled(extensions.open(&node)).await;
            if matches!(ended, Some(Ok(_))) && !holds_upgrade {
                node.cluster().release_upgrade().await;
            }
            drop(node);
            if let Some(Err(error)) = ended {
                let exit = if error.actor() == Actor::Fix { Exit::Fix } else { Exit::Operator };
                return Err(Failure::new(exit, format!("cannot open the services: {error}")).into());
            }
            let _unheard = report_open.send(());
            stop.cancelled().await;
            Ok(())
        });
    }

    /// Waits for the services to open, so that a node whose release is rejected does not
    /// report that it is ready, which would let a rolling release continue with the next node.
    ///
    /// # Errors
    /// If the services cannot be opened.
    pub(crate) async fn wait_for_services(&mut self) -> Result<()> {
        let Some(mut opened) = self.opened.take() else { return Ok(()) };
        for _ in 0..SERVICES_WAITS_MAX {
            match tokio::time::timeout(SERVICES_AWAITED, &mut opened).await {
                Ok(Err(_closed)) => return self.ended().await,
                Err(_) if self.node.reports().reaches_majority() => {}
                Ok(Ok(())) | Err(_) => break,
            }
        }
        Ok(())
    }

    async fn serve(
        node: Node,
        config: &Config,
        extensions: Extensions,
        listeners: Listeners,
    ) -> Result<Self> {
        let stop = CancellationToken::new();
        let mut front_ends = JoinSet::new();
        let tls = listeners.tls;
        if let Some(certificate) = tls.clone() {
            let followed = stop.clone();
            front_ends.spawn(async move {
                let _stopped = followed.run_until_cancelled(certificate.follow()).await;
                Ok(())
            });
        }
        let ports = (listeners.resp, listeners.resp_standalone);
        let resp = resp_server(node.clone(), config, ports, &extensions, tls.clone())?;
        let mut http_config = http::Config::new(config.http);
        http_config.extensions = extensions;
        http_config.tls = tls;
        #[cfg(feature = "sql")]
        let postgres = {
            // All concurrent queries together may use a quarter of the budget.
            let queries_at_once = http_config.sql.queries_at_once;
            http_config.sql.memory_bytes = config.memory_bytes / 4 / queries_at_once;
            let port = listeners.postgres;
            port.map(|it| it.serve(&node, &mut http_config, &mut front_ends, &stop)).transpose()?
        };
        #[cfg(not(feature = "sql"))]
        let postgres = None;
        http_config.collectors.push(Box::new(resp.metrics()));
        let admin = match AdminSocket::listen(&config.data) {
            Ok((socket, listener)) => {
                http_config.admin = Some(listener);
                Some(socket)
            }
            Err(error) => {
                tracing::warn!(
                    %error,
                    "cannot create admin.sock in the data directory; local administration will \
                     need the credentials of a user"
                );
                None
            }
        };
        let http = http::Server::over(listeners.http, node.clone(), http_config)?;
        let (resp_address, http_address) = (resp.local_addr(), http.local_addr());
        let resp_standalone = resp.standalone_addr();
        let told = |address: SocketAddr| advertised(config, address);
        node.cluster().announce(told(http_address), told(resp_address));
        let peer = node.cluster().peer_address();
        front_ends.spawn(resp.run(stop.clone()).map(|ended| ended.context(FRONT_END_FAILED)));
        front_ends.spawn(http.run(stop.clone()).map(|ended| ended.context(FRONT_END_FAILED)));
        Ok(Self {
            node,
            http: http_address,
            resp: resp_address,
            resp_standalone,
            postgres,
            peer,
            stop,
            front_ends,
            opened: None,
            _admin: admin,
        })
    }

    /// Whether every shard has a leader and as many voters as it should have with `nodes` nodes.
    pub(crate) async fn is_whole(&self, nodes: usize) -> Result<bool, RequestError> {
        let overview = self.node.reports().overview().await?;
        let replicas = usize::from(self.node.cluster().replicas_wanted().unwrap_or(1)).min(nodes);
        // With an even number of replicas, one does not vote.
        let wanted = replicas.saturating_sub(1) | 1;
        let votes = |role| matches!(role, Some(ShardRole::Leader | ShardRole::Follower));
        Ok(overview.shards.iter().all(|shard| {
            let voters = shard.replicas.iter().filter(|replica| votes(replica.role));
            shard.leader.is_some() && voters.count() >= wanted
        }))
    }

    /// The node.
    pub(crate) const fn node(&self) -> &Node {
        &self.node
    }

    /// Stops the node without notifying other nodes or clients, as a crash does.
    pub(crate) fn kill(mut self) {
        self.front_ends.abort_all();
    }

    /// Prints the addresses and `ready` on standard output, and notifies the service manager.
    pub(crate) fn announce(&self) -> io::Result<()> {
        notify(NotifyState::Ready);
        let mut out = io::stdout().lock();
        writeln!(out, "http {}\nresp {}", self.http, self.resp)?;
        if let Some(address) = self.resp_standalone {
            writeln!(out, "resp-standalone {address}")?;
        }
        if let Some(address) = self.postgres {
            writeln!(out, "postgres {address}")?;
        }
        writeln!(out, "peer {}\nready", self.peer)?;
        out.flush()
    }

    /// Serves until a signal, or until a front end fails; then shuts down.
    ///
    /// # Errors
    /// If a front end failed.
    pub(crate) async fn until_signal(mut self, signals: &mut Signals) -> Result<Exit> {
        let ended = tokio::select! {
            () = signals.next() => Ok(()),
            ended = self.ended() => ended,
        };
        if ended.is_ok() {
            tracing::info!("shutting down; a second signal stops the process immediately");
        }
        let stopping = async {
            // The front ends stop first, because their own queries may still need snapshots.
            self.stop_front_ends().await;
            Snapshots::drain(&self.node).await;
            self.node.shutdown().await;
        };
        tokio::select! {
            () = stopping => {}
            () = signals.next() => exit_at_once(),
        }
        ended.map(|()| Exit::Done)
    }

    /// Waits until a front end stops on its own. Cancel-safe.
    ///
    /// # Errors
    /// The error of the front end if it failed, or the reason why the services cannot be opened.
    pub(crate) async fn ended(&mut self) -> Result<()> {
        match self.front_ends.join_next().await {
            None => Ok(()),
            Some(ended) => ended.context(FRONT_END_FAILED)?,
        }
    }

    /// Lets the requests in flight finish, within the grace period, and closes the node.
    pub(crate) async fn shut_down(&mut self) {
        self.stop_front_ends().await;
        self.node.shutdown().await;
    }

    async fn stop_front_ends(&mut self) {
        notify(NotifyState::Stopping);
        self.stop.cancel();
        let front_ends = &mut self.front_ends;
        let ended = async { while front_ends.join_next().await.is_some() {} };
        let grace = SHUTDOWN_GRACE + FRONT_END_MARGIN;
        if tokio::time::timeout(grace, ended).await.is_err() {
            tracing::warn!("closing connections that did not finish in time");
            self.front_ends.abort_all();
        }
    }
}

/// Notifies the service manager, if there is one (systemd's `Type=notify`).
fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot notify the service manager");
    }
}

/// Exits the process after a second signal.
pub(crate) fn exit_at_once() -> ! {
    tracing::warn!("stopping immediately after a second signal");
    process::exit(SECOND_SIGNAL_EXIT);
}

/// The exit code that a shell reports for a process killed by SIGINT.
const SECOND_SIGNAL_EXIT: i32 = 130;

/// The server of the Redis protocol, on its main port and its optional standalone port.
fn resp_server(
    node: Node,
    config: &Config,
    (main, standalone): (TcpListener, Option<TcpListener>),
    extensions: &Extensions,
    tls: Option<Certificate>,
) -> io::Result<resp::Server> {
    let mut settings = resp::Config::new(config.resp);
    settings.tls = tls;
    settings.extensions = extensions.clone();
    settings.is_advertised = config.advertise.is_some();
    settings.keys_of = config.resp_keys.into();
    let server =
        resp::Server::over(main, node, settings)?.with_sentinel_names(&config.sentinel_names);
    let Some(listener) = standalone else { return Ok(server) };
    let address = advertised(config, listener.local_addr()?);
    server.with_standalone(listener, address)
}

/// The address that is advertised to clients for a listening socket.
fn advertised(config: &Config, listening: SocketAddr) -> String {
    match &config.advertise {
        Some(host) if let Ok(ip) = host.parse() => {
            SocketAddr::new(ip, listening.port()).to_string()
        }
        Some(host) => format!("{host}:{}", listening.port()),
        // A socket that listens on all interfaces is also reachable at the IP of the peer address.
        None if listening.ip().is_unspecified() => {
            SocketAddr::new(config.peer.ip(), listening.port()).to_string()
        }
        None => listening.to_string(),
    }
}

fn warn_if_memory_is_short(config: &Config) {
    let needed_bytes = budget::resident_bytes_max(config.memory_bytes);
    if let Some(limit_bytes) = budget::cgroup_limit_bytes().filter(|limit| *limit < needed_bytes) {
        tracing::warn!(
            limit_bytes,
            needed_bytes,
            "under load the node can exceed its cgroup's memory limit and be killed; raise the \
             limit, or lower --memory"
        );
    }
}

fn warn_if_open(config: &Config, node: &Node) {
    let optional = config.resp_standalone.into_iter().chain(config.postgres);
    for address in [config.http, config.resp, config.peer].into_iter().chain(optional) {
        if node.access().access_mode() != AccessMode::Required && !address.ip().is_loopback() {
            tracing::warn!(
                %address,
                "other machines can connect to this address, and --allow-remote gives them full \
                 access"
            );
        }
    }
}
