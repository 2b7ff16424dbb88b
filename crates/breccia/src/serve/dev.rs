//! `dev`: runs a development cluster in one process, optionally with sample data.

use std::io::Write;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use breccia_command::client::{HTTP_ADDRESS_DEFAULT, Server};
use breccia_command::exit::{Exit, Failure};
use breccia_command::signals::Signals;
use breccia_transfer::table::existing;
use breccia_types::limits::MEMORY_BYTES_MIN;
use clap::Args;
use futures::future::{join_all, select_all, try_join_all};
use tempfile::NamedTempFile;
use tokio::net::TcpSocket;

use crate::program::Program;
use crate::serve::config::{Config, NO_KEY, Settings, cluster_of};
use crate::serve::listeners::reserve;
use crate::serve::logging;
use crate::serve::restore::{self, RestoreArgs};
use crate::serve::{Running, cannot_listen, exit_at_once, layered, runtime};

/// The default data directory.
const DATA_DEFAULT: &str = "breccia-data";
/// The default log filter, which is quieter than that of `serve`.
const LOG_DEFAULT: &str = "warn";
/// The interval at which a new cluster is polled until it is fully replicated.
const LOOKED_EVERY: Duration = Duration::from_millis(100);
/// The name of the built-in sample, and of its table.
const SAMPLE_TABLE: &str = "flights";
/// All flights from New York City in 2013; see `data/README.md`.
const SAMPLE: &[u8] = include_bytes!("../../../../data/flights.csv.zst");
/// The key template of the sample.
const SAMPLE_KEY: &str = "{carrier}/{flight}/{origin}/{time_hour}/{sched_dep_time}";
/// The key of the row that the suggested command reads.
const SAMPLE_ROW: &str = "UA/1545/EWR/2013-01-01T10:00:00Z/515";

/// Arguments of `dev`.
#[derive(Debug, Args)]
#[command(after_help = "\
This command accepts the options, environment variables and configuration file of `breccia serve`, \
with different defaults for --data (./breccia-data), --log (warn) and --backup-key (none). With \
--nodes N, the first node uses the given ports and data directory. Each further node adds 10 to \
the --http and --peer ports, adds 1 to the --resp and --postgres ports, and uses the data \
directory DIR-2, DIR-3 and so on. Only the first node serves --resp-standalone. The nodes share \
the memory budget and the threads.")]
pub(crate) struct DevArgs {
    /// The number of nodes
    #[arg(long, value_name = "N", default_value_t = 1,
        value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// Load sample data at the first start. `flights` is the built-in sample; you can also give a
    /// CSV file with the same columns. Both are loaded into the table `flights`. Programs with
    /// their own services may define other samples
    #[arg(long, value_name = "flights|FILE")]
    sample: Option<PathBuf>,
    #[command(flatten)]
    settings: Settings,
    /// The configuration file [default: breccia.toml, if it exists]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    restore: RestoreArgs,
}

/// Runs a development cluster.
pub(crate) fn run(args: DevArgs, program: &Program) -> Result<Exit> {
    let defaults = Settings {
        data: Some(PathBuf::from(DATA_DEFAULT)),
        log: Some(LOG_DEFAULT.to_owned()),
        backup_key: Some(NO_KEY.to_owned()),
        ..Settings::default()
    };
    let config = layered(args.settings, args.config)?.or(defaults).complete()?;
    if config.requires_users {
        let message = "other machines could reach this development cluster: use loopback \
                       addresses, or pass --allow-remote";
        return Err(Failure::usage(message).into());
    }
    logging::start(&config)?;
    if config.backup.url.is_some() && config.backup.key.as_deref() == Some(NO_KEY) {
        tracing::warn!("backups are not encrypted; to encrypt them, use --backup-key");
    }
    let runtime = runtime(&config)?;
    let mut configs = configs_of(config, args.nodes)?;
    let _reserved = join_first(&mut configs)?;
    let own = args.sample.as_ref().filter(|name| program.samples().has(name));
    let has_flights = args.sample.is_some() && own.is_none();
    let ended = runtime.block_on(async {
        let mut signals = Signals::listen()?;
        let started = tokio::select! {
            started = Cluster::start(&configs, &args.restore, program) => started,
            () = signals.next() => return Ok(Exit::Done),
        };
        let mut cluster = started?;
        if let Some(sample) = args.sample {
            let loaded = tokio::select! {
                loaded = cluster.load(sample, program, &configs) => loaded,
                () = signals.next() => {
                    eprintln!("stopped while loading the sample; the next start resumes it");
                    cluster.shut_down().await;
                    return Ok(Exit::Done);
                }
            };
            if let Err(error) = loaded {
                cluster.shut_down().await;
                return Err(error.context("cannot load the sample"));
            }
        }
        cluster.announce()?;
        suggest(cluster.first(), args.nodes, has_flights, program)?;
        cluster.until_signal(&mut signals).await
    });
    runtime.shutdown_background();
    ended
}

/// Makes the other nodes join the first. They must know its peer port before it listens, so port 0
/// is replaced by a free port, which stays reserved while the returned socket exists.
fn join_first(configs: &mut [Config]) -> Result<Option<TcpSocket>> {
    let Some((first, others)) = configs.split_first_mut() else { return Ok(None) };
    let mut reserved = None;
    if first.peer.port() == 0 && !others.is_empty() {
        first.peer = reserved.insert(reserve("--peer", first.peer)?).local_addr()?;
    }
    for other in others {
        other.join = vec![first.peer.to_string()];
    }
    Ok(reserved)
}

/// The configuration of each node.
///
/// # Errors
/// If a port is out of range.
fn configs_of(first: Config, nodes: u16) -> Result<Vec<Config>> {
    if nodes == 1 {
        return Ok(vec![first]);
    }
    let mut first = first;
    first.memory_bytes = (first.memory_bytes / usize::from(nodes)).max(MEMORY_BYTES_MIN);
    first.threads = (first.threads / usize::from(nodes)).max(1);
    let after = |address: SocketAddr, step: u16, node: u16| -> Result<SocketAddr> {
        let port = match address.port() {
            0 => Some(0),
            port => step.checked_mul(node).and_then(|more| port.checked_add(more)),
        };
        let port = port.with_context(|| format!("the ports after {address} are out of range"))?;
        Ok(SocketAddr::new(address.ip(), port))
    };
    let mut configs = vec![first.clone()];
    for node in 1..nodes {
        let mut data = first.data.clone().into_os_string();
        data.push(format!("-{}", node + 1));
        configs.push(Config {
            data: data.into(),
            http: after(first.http, 10, node)?,
            resp: after(first.resp, 1, node)?,
            resp_standalone: None,
            postgres: first.postgres.map(|address| after(address, 1, node)).transpose()?,
            peer: after(first.peer, 10, node)?,
            ..first.clone()
        });
    }
    Ok(configs)
}

/// Checks that the addresses of a node are not in use.
fn check_free(config: &Config) -> Result<()> {
    let addresses = [("--http", config.http), ("--resp", config.resp), ("--peer", config.peer)];
    let standalone = config.resp_standalone.map(|address| ("--resp-standalone", address));
    let postgres = config.postgres.map(|address| ("--postgres", address));
    for (flag, address) in addresses.into_iter().chain(standalone).chain(postgres) {
        TcpListener::bind(address).map_err(|error| cannot_listen(flag, address, &error))?;
    }
    Ok(())
}

/// Checks that a restore into the first node's directory would not leave the other nodes with the
/// data of another cluster.
fn check_unused(first: &Config, others: &[Config]) -> Result<(), Failure> {
    let is_used = |config: &Config| config.data.read_dir().is_ok_and(|mut it| it.next().is_some());
    match others.iter().find(|other| is_used(other)) {
        Some(other) if !is_used(first) => Err(Failure::fix(format!(
            "{} is not empty; restore into empty or new directories",
            other.data.display()
        ))),
        _ => Ok(()),
    }
}

/// Checks that the other nodes' directories are not left over from an earlier cluster, as happens
/// when only the first directory is deleted.
fn check_same_cluster(first: &Config, others: &[Config]) -> Result<(), Failure> {
    let own = cluster_of(&first.data);
    let may_join = own.is_none() && !(first.join.is_empty() && first.discovery.peers.is_empty());
    let is_foreign = |other: &&Config| cluster_of(&other.data).is_some_and(|id| Some(id) != own);
    let foreign: Vec<_> =
        others.iter().filter(is_foreign).map(|other| other.data.display().to_string()).collect();
    if may_join || foreign.is_empty() {
        return Ok(());
    }
    let (first, foreign) = (first.data.display(), foreign.join(", "));
    Err(Failure::fix(format!(
        "each node has its own data directory, and {first} is not part of the cluster whose data \
         is in {foreign}; to discard that cluster, delete {foreign}, or else choose another \
         directory with --data"
    )))
}

/// The nodes of this process.
struct Cluster {
    first: Running,
    others: Vec<Running>,
}

impl Cluster {
    /// Starts all nodes at the same time: they may need each other for a majority.
    async fn start(configs: &[Config], restore: &RestoreArgs, program: &Program) -> Result<Self> {
        // If another node has the addresses of the first, the others would join its cluster.
        configs.iter().try_for_each(check_free)?;
        let (config, others) = configs.split_first().context("there is no node")?;
        if restore.is_requested() {
            check_unused(config, others)?;
        }
        check_same_cluster(config, others)?;
        let restored = restore.run(config, program).await?;
        if restored.as_ref().is_some_and(|restored| restored.is_secured) && !others.is_empty() {
            let message = "the backup is of a secured cluster, which further nodes can join only \
                           with a token: use --nodes 1";
            return Err(Failure::usage(message).into());
        }
        let starting = configs.iter().map(|config| Running::start(config, program));
        let mut nodes = try_join_all(starting).await?.into_iter();
        let first = nodes.next().context("there is no node")?;
        restore::finish(first.node(), config).await;
        let mut cluster = Self { first, others: nodes.collect() };
        if let Err(error) = cluster.first.wait_for_services().await {
            cluster.shut_down().await;
            return Err(error);
        }
        Ok(cluster)
    }

    const fn first(&self) -> &Running {
        &self.first
    }

    /// Loads a sample: one of the program's own, or flights.
    async fn load(&self, sample: PathBuf, program: &Program, configs: &[Config]) -> Result<()> {
        if !program.samples().has(&sample) {
            return load_flights(&self.first, sample).await;
        }
        // Otherwise all rows would be written to the first node and then copied to the others.
        while !self.first.is_whole(configs.len()).await? {
            tokio::time::sleep(LOOKED_EVERY).await;
        }
        let nodes = [&self.first].into_iter().chain(&self.others);
        let nodes = nodes.map(|node| node.http.to_string()).collect();
        let file = format!("sample-{}", sample.display());
        let folder = configs.first().map(|first| first.data.as_path());
        program
            .samples()
            .load(&sample, nodes, &folder.context("there is no node")?.join(file))
            .await
    }

    fn announce(&self) -> Result<()> {
        Ok(self.first.announce()?)
    }

    async fn until_signal(mut self, signals: &mut Signals) -> Result<Exit> {
        for node in &self.others {
            tracing::info!(
                http = %node.http,
                resp = %node.resp,
                postgres = node.postgres.map(tracing::field::display),
                peer = %node.peer,
                "started an additional node"
            );
        }
        let nodes = self.others.iter_mut().chain([&mut self.first]);
        let any = select_all(nodes.map(|node| Box::pin(node.ended())));
        let ended = tokio::select! {
            () = signals.next() => Ok(()),
            (ended, ..) = any => ended,
        };
        tokio::select! {
            () = self.shut_down() => {}
            () = signals.next() => exit_at_once(),
        }
        ended.map(|()| Exit::Done)
    }

    async fn shut_down(&mut self) {
        let nodes = self.others.iter_mut().chain([&mut self.first]);
        join_all(nodes.map(Running::shut_down)).await;
    }
}

/// Loads the sample through the node's own front end, unless its table is complete. A table with
/// columns is complete, because an import declares them last.
async fn load_flights(running: &Running, mut sample: PathBuf) -> Result<()> {
    let server = Server::connect(&running.http.to_string()).await?;
    let table = existing(&server, SAMPLE_TABLE)
        .await
        .context("cannot check whether the sample is already loaded")?;
    if table.is_some_and(|table| !table.columns.is_empty()) {
        return Ok(());
    }
    // The temporary file is deleted when this is dropped.
    let mut own = None;
    if sample == Path::new(SAMPLE_TABLE) && !sample.is_file() {
        let file = own.insert(NamedTempFile::with_suffix(".csv.zst")?);
        file.write_all(SAMPLE)?;
        sample = file.path().to_owned();
    }
    eprintln!("{}", breccia_import::with_key(&server, SAMPLE_TABLE, &sample, SAMPLE_KEY).await?);
    Ok(())
}

/// Prints some commands to try.
fn suggest(running: &Running, nodes: u16, has_flights: bool, program: &Program) -> Result<()> {
    let command = std::env::args().next().unwrap_or_else(|| "breccia".to_owned());
    let (http, resp) = (running.http, running.resp);
    let server = match http.to_string() {
        http if http == HTTP_ADDRESS_DEFAULT => String::new(),
        http => format!(" --server {http}"),
    };
    let mut out = std::io::stdout().lock();
    match program.html() {
        Some(_) => writeln!(
            out,
            "\nOpen http://{http}/ in a browser, or the console at http://{http}/console"
        )?,
        None => writeln!(out, "\nOpen the console at http://{http}/console")?,
    }
    writeln!(out, "\nTry these commands in another terminal:")?;
    if has_flights {
        writeln!(
            out,
            "  {command} sql 'select carrier, count(*) from {SAMPLE_TABLE} group by \
             carrier'{server}"
        )?;
        writeln!(out, "  {command} get {SAMPLE_TABLE} {SAMPLE_ROW}{server}")?;
    }
    if let Some(address) = running.postgres {
        writeln!(out, "  psql -h {} -p {} breccia -c '\\dt'", address.ip(), address.port())?;
    }
    writeln!(
        out,
        "  redis-cli -p {} set greeting hello\n  \
         curl http://{http}/v1/tables/redis/rows/greeting\n  \
         {command} nodes{server}\n",
        resp.port(),
    )?;
    if let Some(address) = running.resp_standalone {
        writeln!(
            out,
            "Applications that expect a single Redis server can use redis://{address}\n"
        )?;
    }
    match nodes {
        1 => writeln!(out, "Press Ctrl-C to stop the node.")?,
        _ => {
            writeln!(out, "{nodes} nodes are running in this process. Press Ctrl-C to stop them.")?
        }
    }
    out.flush()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Arguments {
        #[command(flatten)]
        settings: Settings,
    }

    #[test]
    fn with_peer_port_zero_no_node_depends_on_a_port_that_another_socket_can_take() {
        let arguments = Arguments::parse_from(["dev", "--data", "unused", "--peer", "127.0.0.1:0"]);
        let config = arguments.settings.complete().expect("valid settings");
        let mut configs = configs_of(config, 3).expect("ports in range");
        let _reserved = join_first(&mut configs).expect("a free port");
        let (first, others) = configs.split_first().expect("three nodes");
        for other in others {
            assert_eq!(other.peer.port(), 0);
            assert_eq!(other.join, [first.peer.to_string()]);
        }
        let rival = TcpSocket::new_v4().expect("a socket");
        assert_eq!(rival.bind(first.peer).map_err(|it| it.kind()), Err(ErrorKind::AddrInUse));
        TcpListener::bind(first.peer).expect("the first node can listen on its port");
    }
}
