//! `dev`: a cluster in one process for trying things out, with sample data if wanted.

use std::io::Write;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use breccia_types::limits::MEMORY_BYTES_MIN;
use clap::Args;
use futures::future::{join_all, select_all, try_join_all};
use tempfile::NamedTempFile;

use crate::client::Server;
use crate::commands::import::{self, existing};
use crate::exit::{Exit, Failure};
use crate::program::Program;
use crate::serve::config::{Config, HTTP_ADDRESS_DEFAULT, Settings};
use crate::serve::logging;
use crate::serve::{Running, Signals, cannot_listen, exit_at_once, layered, runtime};

/// Where the data of a node for trying things out lies if nothing is said.
const DATA_DEFAULT: &str = "breccia-data";
/// What is logged if nothing is said: nobody who tries things out wants to read more.
const LOG_DEFAULT: &str = "warn";
/// How often a new cluster is looked at until it is whole.
const LOOKED_EVERY: Duration = Duration::from_millis(100);
/// The table of the sample, and the name of the one that comes with the binary.
const SAMPLE_TABLE: &str = "flights";
/// All flights from New York City in 2013; see `data/README.md`.
const SAMPLE: &[u8] = include_bytes!("../../../../data/flights.csv.zst");
/// How keys of the sample are made.
const SAMPLE_KEY: &str = "{carrier}/{flight}/{origin}/{time_hour}/{sched_dep_time}";
/// A row of the sample that is worth a look.
const SAMPLE_ROW: &str = "UA/1545/EWR/2013-01-01T10:00:00Z/515";

/// Arguments of `dev`.
#[derive(Debug, Args)]
#[command(after_help = "\
Takes the options, environment variables and configuration file of `breccia serve`, with other \
defaults for --data (./breccia-data) and --log (warn). With --nodes N, the first node uses the given \
ports and data directory. Each further node adds 10 to the ports for gRPC and REST and for other nodes, \
adds 1 to the port of the Redis protocol, and uses DIR-2, DIR-3 and so on. The nodes share the memory \
budget and the threads.")]
pub(crate) struct DevArgs {
    /// The number of nodes
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// Load sample data at the first start: `flights` is the sample that comes with the binary, and goes into
    /// the table `flights`, as does a CSV file with the same columns. Programs may have samples of their own
    #[arg(long, value_name = "flights|FILE")]
    sample: Option<PathBuf>,
    #[command(flatten)]
    settings: Settings,
    /// The configuration file [default: breccia.toml, if there is one]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

/// Runs a cluster for trying things out.
pub(crate) fn run(args: DevArgs, program: &Program) -> Result<Exit> {
    let defaults = Settings {
        data: Some(PathBuf::from(DATA_DEFAULT)),
        log: Some(LOG_DEFAULT.to_owned()),
        ..Settings::default()
    };
    let config = layered(args.settings, args.config)?.or(defaults).complete()?;
    if config.requires_users {
        let message = "other machines could reach these nodes, which are there to try things out: \
                       use loopback addresses, or --allow-remote";
        return Err(Failure::usage(message).into());
    }
    logging::start(&config)?;
    let runtime = runtime(&config)?;
    let configs = configs_of(config, args.nodes)?;
    let own = args.sample.as_ref().filter(|name| program.samples().has(name));
    let has_flights = args.sample.is_some() && own.is_none();
    let ended = runtime.block_on(async {
        let mut signals = Signals::listen()?;
        let started = tokio::select! {
            started = Cluster::start(&configs, program) => started,
            () = signals.next() => return Ok(Exit::Done),
        };
        let mut cluster = started?;
        if let Some(sample) = args.sample {
            let loaded = tokio::select! {
                loaded = cluster.load(sample, program, &configs) => loaded,
                () = signals.next() => {
                    eprintln!("stopped while loading; the next start goes on with the sample");
                    cluster.shut_down().await;
                    return Ok(Exit::Done);
                }
            };
            if let Err(error) = loaded {
                cluster.shut_down().await;
                return Err(error.context("the sample was not loaded"));
            }
        }
        cluster.announce()?;
        suggest(cluster.first(), args.nodes, has_flights, program)?;
        cluster.until_signal(&mut signals).await
    });
    runtime.shutdown_background();
    ended
}

/// The configuration of each node.
///
/// # Errors
/// If a port is out of range, or there is no free one.
fn configs_of(first: Config, nodes: u16) -> Result<Vec<Config>> {
    if nodes == 1 {
        return Ok(vec![first]);
    }
    let mut first = first;
    if first.peer.port() == 0 {
        // The others must know it before it listens.
        first.peer = TcpListener::bind(first.peer)?.local_addr()?;
    }
    first.memory_bytes = (first.memory_bytes / usize::from(nodes)).max(MEMORY_BYTES_MIN);
    first.threads = (first.threads / usize::from(nodes)).max(1);
    let after = |address: SocketAddr, step: u16, node: u16| -> Result<SocketAddr> {
        let port = match address.port() {
            0 => Some(0),
            port => step.checked_mul(node).and_then(|more| port.checked_add(more)),
        };
        let port = port.with_context(|| format!("no port is left after {address}"))?;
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
            peer: after(first.peer, 10, node)?,
            join: vec![first.peer.to_string()],
            ..first.clone()
        });
    }
    Ok(configs)
}

/// Makes sure that nobody listens where a node is to.
fn check_free(config: &Config) -> Result<()> {
    for (flag, address) in
        [("--http", config.http), ("--resp", config.resp), ("--peer", config.peer)]
    {
        TcpListener::bind(address).map_err(|error| cannot_listen(flag, address, &error))?;
    }
    Ok(())
}

/// The nodes of one process, the first one apart.
struct Cluster {
    first: Running,
    others: Vec<Running>,
}

impl Cluster {
    /// Starts all nodes at the same time: they may need each other for a majority.
    async fn start(configs: &[Config], program: &Program) -> Result<Self> {
        // If another node has the addresses of the first, the others would join its cluster.
        configs.iter().try_for_each(check_free)?;
        let starting = configs.iter().map(|config| Running::start(config, program));
        let mut nodes = try_join_all(starting).await?.into_iter();
        let first = nodes.next().context("there is no node")?;
        Ok(Self { first, others: nodes.collect() })
    }

    const fn first(&self) -> &Running {
        &self.first
    }

    /// Loads a sample: one of the program's own, or flights.
    async fn load(&self, sample: PathBuf, program: &Program, configs: &[Config]) -> Result<()> {
        if !program.samples().has(&sample) {
            return load_flights(&self.first, sample).await;
        }
        // Else all goes to the first node, and then once more to the others.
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
            tracing::info!(http = %node.http, resp = %node.resp, peer = %node.peer, "serves, too");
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

/// Loads the sample through the node's own front end, unless its table is complete: an
/// import describes the columns last.
async fn load_flights(running: &Running, mut sample: PathBuf) -> Result<()> {
    let server = Server::connect(&running.http.to_string()).await?;
    let table = existing(&server, SAMPLE_TABLE).await.context("while looking for the sample")?;
    if table.is_some_and(|table| !table.columns.is_empty()) {
        return Ok(());
    }
    // It goes when this is dropped.
    let mut own = None;
    if sample == Path::new(SAMPLE_TABLE) && !sample.is_file() {
        let file = own.insert(NamedTempFile::with_suffix(".csv.zst")?);
        file.write_all(SAMPLE)?;
        sample = file.path().to_owned();
    }
    eprintln!("{}", import::with_key(&server, SAMPLE_TABLE, &sample, SAMPLE_KEY).await?);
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
    if program.html().is_some() {
        writeln!(out, "\nLook at http://{http}/")?;
    }
    writeln!(out, "\nTry, in another terminal:")?;
    if has_flights {
        writeln!(
            out,
            "  {command} sql 'select carrier, count(*) from {SAMPLE_TABLE} group by carrier'{server}"
        )?;
        writeln!(out, "  {command} get {SAMPLE_TABLE} {SAMPLE_ROW}{server}")?;
    }
    writeln!(
        out,
        "  redis-cli -p {} set greeting hello\n  \
         curl http://{http}/v1/tables/redis/rows/greeting\n  \
         {command} nodes{server}\n",
        resp.port(),
    )?;
    match nodes {
        1 => writeln!(out, "Ctrl-C stops the node.")?,
        _ => writeln!(out, "{nodes} nodes run in this process. Ctrl-C stops them.")?,
    }
    out.flush()?;
    Ok(())
}
