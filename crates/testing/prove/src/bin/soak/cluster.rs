//! The node processes, their data set, and the measurement of their resources.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use breccia_api::v1::CheckRequest;
use breccia_client::Client;
use breccia_prove::gauges::{OPEN_TRANSACTIONS, gauge};
use breccia_resources::usage::ProcessUsage;
use breccia_testkit::process::{Node, in_folder, run, serve};
use breccia_testkit::waiting::wait_for;
use serde_json::Value;
use tempfile::TempDir;
use tokio::task::block_in_place;

use crate::growth::{NodeSample, Sample};

/// The number of rows in the table `prices`, and of the keys of each kind in other tables.
pub(crate) const ROWS: u64 = 5_000;
/// The initial number of shards.
pub(crate) const SHARDS: u64 = 4;
/// The smallest budget, so that caches and buffers are full soon.
pub(crate) const MEMORY_BYTES: usize = 64 << 20;
const NODES: usize = 3;
/// The number of rows in the table `pages`, each of which has 4 KiB of random data.
const PAGES: usize = 12_000;
const FUNCTIONS: [(&str, &str); 2] = [
    ("visits", include_str!("../../../../../../examples/functions/text/visits.wat")),
    ("lookup", include_str!("../../../../../../examples/functions/text/lookup.wat")),
];

/// The key and the value of a row of `prices`.
pub(crate) fn row(number: u64) -> (String, String) {
    let id = number % ROWS;
    (format!("p{id:05}"), format!(r#"{{"id":"p{id:05}","shop":{},"cents":{number}}}"#, id % 20))
}

/// The running nodes. Dropping the cluster kills them and removes their data.
pub(crate) struct Cluster {
    nodes: Vec<Node>,
    pub(crate) command_line: CommandLine,
    directory: TempDir,
}

impl Cluster {
    /// Starts three nodes.
    pub(crate) fn start(binary: &Path) -> Result<Self> {
        Self::start_nodes(binary, NODES)
    }

    /// Starts the nodes, and creates the table, the functions and the backup schedule.
    pub(crate) fn start_nodes(binary: &Path, count: usize) -> Result<Self> {
        let missing = || format!("cannot find the binary {}", binary.display());
        let binary = binary.canonicalize().with_context(missing)?;
        let directory = tempfile::Builder::new().prefix("breccia-soak-").tempdir()?;
        let mut nodes: Vec<Node> = Vec::new();
        for number in 0..count {
            let home = directory.path().join(number.to_string());
            fs::create_dir(&home)?;
            let mut command = serve(in_folder(Command::new(&binary), &home), &["--log", "error"]);
            command.args(["--memory", &MEMORY_BYTES.to_string(), "--backup-key", "none"]);
            command.arg("--backup-url").arg(directory.path().join("backups"));
            command.args(["--postgres", "127.0.0.1:0"]);
            match nodes.first() {
                Some(first) => command.args(["--join", &first.peer]),
                None => command.args(["--shards", &SHARDS.to_string()]),
            };
            nodes.push(Node::launch(&home, command));
        }
        let server = nodes.first().context("no node was started")?.http.clone();
        let command_line = CommandLine { binary, directory: directory.path().to_owned(), server };
        wait_for("every node leads a shard", || {
            command_line.all_nodes_lead(count).unwrap_or(false)
        });
        let rows: String = (0..ROWS).map(|number| row(number).1 + "\n").collect();
        command_line.run("import prices - --key {id}", &rows)?;
        for (name, source) in FUNCTIONS {
            fs::write(directory.path().join("function.wat"), source)?;
            command_line.run(&format!("fn deploy {name} function.wat"), "")?;
        }
        command_line.run("table create followed --changes 30s", "")?;
        command_line
            .run("table create indexed --column shop:integer --column cents:integer", "")?;
        command_line.run("backup every 1d --keep 5s", "")?;
        Ok(Self { nodes, command_line, directory })
    }

    /// Adds enough incompressible rows for a leaked copy of a shard to exceed the tolerance.
    pub(crate) fn import_pages(&self) -> Result<()> {
        let page = |id| {
            let words = [(); 256].map(|()| format!("{:032x}", rand::random::<u128>()));
            format!("{{\"id\":{id},\"body\":\"{}\"}}\n", words.concat())
        };
        let pages: String = (0..PAGES).map(page).collect();
        self.command_line.run("import pages - --key {id}", &pages)?;
        self.command_line.run("compact pages", "").map(drop)
    }

    /// Returns the nodes in turn for consecutive numbers.
    pub(crate) fn node(&self, number: usize) -> Result<&Node> {
        self.nodes.get(number % self.nodes.len()).context("a node is missing")
    }

    pub(crate) fn http_addresses(&self) -> Result<Vec<SocketAddr>> {
        self.nodes.iter().map(|node| Ok(node.http.parse()?)).collect()
    }

    /// The sum of a metric over all nodes.
    pub(crate) fn sum_of(&self, metric: &str) -> u64 {
        self.nodes.iter().map(|node| node.metric(metric)).sum()
    }

    /// Counts the rows of all tables, including the internal ones. Request ids are not rows.
    pub(crate) async fn stored_rows(&self) -> Result<u64> {
        let client = Client::connect([&self.node(0)?.http]).await?;
        let mut rows = 0;
        for shard in client.shards().await?.shards {
            let check = client.check(CheckRequest { shard: shard.name, repair: false }).await?;
            ensure!(check.equal, "{check:?}");
            rows += check.replicas.first().context("a shard has no replica")?.rows;
        }
        Ok(rows)
    }

    /// Measures all nodes, after this number of requests of the current family.
    pub(crate) fn sample(&self, requests: u64) -> Result<Sample> {
        let measure = |(number, node): (usize, &Node)| {
            let data = self.directory.path().join(format!("{number}/data"));
            sample_node(node, &data).with_context(|| format!("node {number} has exited"))
        };
        let nodes = self.nodes.iter().enumerate().map(measure).collect::<Result<_>>()?;
        let backup_bytes = disk_bytes(&self.directory.path().join("backups"));
        Ok(Sample { requests, backup_bytes, nodes })
    }
}

fn sample_node(node: &Node, data: &Path) -> Option<NodeSample> {
    let usage = ProcessUsage::of(node.id());
    let resident_bytes = usage.resident_bytes?;
    let metrics = node.metrics();
    let entries = fs::read_dir(data).ok()?.flatten().filter(|entry| entry.file_name() != "log");
    Some(NodeSample {
        resident_bytes,
        cache_bytes: gauge(&metrics, "breccia_memory_cache_bytes")?,
        locks: OPEN_TRANSACTIONS.iter().filter_map(|name| gauge(&metrics, name)).sum(),
        descriptors: usage.descriptors?,
        threads: usage.threads?,
        data_bytes: entries.map(|entry| disk_bytes(&entry.path())).sum(),
        request_id_bytes: request_id_bytes(&metrics),
        log_bytes: disk_bytes(&data.join("log")),
        processor_micros: u64::try_from(usage.processor_time?.as_micros()).ok()?,
        shards: metrics.matches("\nbreccia_shard_applied_index{").count() as u64,
    })
}

/// The disk space of the request ids in all shards of a node.
fn request_id_bytes(metrics: &str) -> u64 {
    let of_shard = |line: &str| {
        let labeled = line.strip_prefix("breccia_shard_request_id_bytes{")?;
        labeled.rsplit_once(' ')?.1.parse::<u64>().ok()
    };
    metrics.lines().filter_map(of_shard).sum()
}

/// The disk space of a file or directory. A file with several links counts in equal shares, and one
/// that is deleted during the walk does not count.
fn disk_bytes(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| disk_bytes(&entry.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.blocks() * 512 / file.nlink().max(1)),
    }
}

/// Runs client commands of the nodes' binary against the cluster.
#[derive(Clone)]
pub(crate) struct CommandLine {
    binary: PathBuf,
    directory: PathBuf,
    server: String,
}

impl CommandLine {
    /// Runs a command whose arguments are separated by spaces, and returns its output.
    pub(crate) fn run(&self, arguments: &str, input: &str) -> Result<String> {
        let mut command = in_folder(Command::new(&self.binary), &self.directory);
        command.args(arguments.split(' ')).args(["--server", &self.server]);
        let output = block_in_place(|| run(&mut command, input.as_bytes()));
        ensure!(output.code == 0, "`{arguments}` failed: {}", output.err);
        Ok(output.out)
    }

    fn all_nodes_lead(&self, count: usize) -> Result<bool> {
        let nodes: Vec<Value> = serde_json::from_str(&self.run("nodes --json", "")?)?;
        let leads = |node: &&Value| node.get("leaders").and_then(Value::as_u64) > Some(0);
        Ok(nodes.iter().filter(leads).count() == count)
    }
}
