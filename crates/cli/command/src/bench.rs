//! The arguments of `bench`. The load generator, a separate program, parses them again.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use clap::{Args, ValueEnum};

use crate::exit::Failure;

/// Arguments of `bench`.
#[derive(Debug, Args)]
#[command(after_help = "\
The benchmark writes keys from user00000000000000000000 to user99999999999999999999 on the target: \
in the table `bench` or, over the Redis protocol, among its other keys. Transfers use the tables \
`bench_accounts` and `bench_sums`. The keys are not removed afterward.

Without --rate, each connection waits for its responses (a closed loop), so a server that stalls \
receives fewer requests and the stall is barely visible. With --rate, operations start at that \
rate regardless of the server, and latency is measured from the intended start time (corrected for \
coordinated omission).")]
pub struct BenchArgs {
    /// The server to measure: resp://HOST:PORT (Breccia or Redis), grpc://HOST:PORT (one Rust
    /// client that all callers share), grpc+cluster://HOST:PORT (one that sends each request to its
    /// leader), grpc+unary://HOST:PORT (unary calls, as from other languages),
    /// etcd://HOST:PORT, mongodb://HOST:PORT (a primary), or inproc for a node in this process. To
    /// spread the connections over several addresses, separate them with commas. Repeat the option
    /// to compare two servers in alternating rounds
    #[arg(long, value_name = "TARGET", default_value = "inproc")]
    pub target: Vec<Target>,
    /// The workload; a to f are those of YCSB
    #[arg(long, value_enum, ignore_case = true, default_value = "a")]
    pub workload: Workload,
    /// The number of records to load before measuring
    #[arg(long, value_name = "N", default_value_t = 100_000)]
    pub records: u64,
    /// The size of each value in bytes
    #[arg(long, value_name = "N", default_value_t = 100)]
    pub value_bytes: usize,
    /// The length of each round in seconds
    #[arg(long, value_name = "N", default_value_t = 10)]
    pub seconds: u64,
    /// The warm-up before each round in seconds
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub warmup: u64,
    /// The number of rounds for each target
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub rounds: usize,
    /// The number of connections to each target
    #[arg(long, value_name = "N", default_value_t = 32)]
    pub connections: usize,
    /// The number of threads that drive the connections [default: 1, or one per core for
    /// inproc]
    #[arg(long, value_name = "N")]
    pub threads: Option<usize>,
    /// The number of operations in flight on each connection
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub pipeline: usize,
    /// Start this many operations per second in total, regardless of how fast the server responds
    /// [default: as many as possible]
    #[arg(long, value_name = "OPS")]
    pub rate: Option<f64>,
    /// How records are chosen [default: that of the workload]
    #[arg(long, value_enum)]
    pub distribution: Option<Distribution>,
    /// Only load the records
    #[arg(long)]
    pub load_only: bool,
    /// Use the records that an earlier run loaded
    #[arg(long, conflicts_with = "load_only")]
    pub no_load: bool,
    /// Do not check the sum of the balances after a workload of transfers
    #[arg(long)]
    pub no_verify: bool,
    /// The data directory of the inproc target [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// When the inproc target syncs writes to the disk: always, interval:MS or never
    #[arg(long, value_name = "WHEN", default_value = "always")]
    pub fsync: String,
    /// Print one JSON document
    #[arg(long)]
    pub json: bool,
}

impl BenchArgs {
    /// Rejects arguments that cannot be benchmarked.
    pub fn check(&self) -> Result<(), Failure> {
        let positive = [
            ("--records", self.records > 0),
            ("--seconds", self.seconds > 0),
            ("--rounds", self.rounds > 0),
            ("--connections", self.connections > 0),
            ("--pipeline", self.pipeline > 0),
            ("--threads", self.threads.is_none_or(|threads| threads > 0)),
            ("--rate", self.rate.is_none_or(|rate| rate > 0.0 && rate.is_finite())),
        ];
        if let Some((name, _)) = positive.iter().find(|(_, valid)| !valid) {
            return Err(Failure::usage(format!("{name} must be greater than zero")));
        }
        if self.target.len() > 2 {
            return Err(Failure::usage("at most two targets can be compared"));
        }
        if matches!(self.workload, Workload::Transfer | Workload::MergeTransfer) {
            if !self.target.iter().all(|target| matches!(target, Target::GrpcCluster(_))) {
                return Err(Failure::usage("transfers need --target grpc+cluster://HOST:PORT"));
            }
            if self.records < 2 {
                return Err(Failure::usage("--records must be at least 2 for transfers"));
            }
        }
        let resp = self.target.iter().find(|target| {
            matches!(target, Target::Resp(_) | Target::RespWait(_) | Target::RespCluster(_))
        });
        match resp {
            Some(target) if self.workload == Workload::E => Err(Failure::usage(format!(
                "workload e scans rows in key order, which the Redis protocol does not support: \
                 use grpc://HOST:PORT or inproc instead of {target}",
            ))),
            _ => Ok(()),
        }
    }

    /// The threads that drive the connections, `None` for one per core.
    pub fn threads(&self) -> Option<usize> {
        let default = if self.target.contains(&Target::InProcess) { None } else { Some(1) };
        self.threads.or(default)
    }

    /// How records are chosen.
    pub fn distribution(&self) -> Distribution {
        self.distribution.unwrap_or(self.workload.distribution())
    }
}

/// The mix of operations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// Update heavy: half reads, half updates, zipfian.
    A,
    /// Read mostly: 95 % reads, 5 % updates, zipfian.
    B,
    /// Read only, zipfian.
    C,
    /// Read latest: 95 % reads, 5 % inserts, latest.
    D,
    /// Short ranges: 95 % scans of up to 100 rows, 5 % inserts, zipfian.
    E,
    /// Half reads, half read-modify-writes, zipfian.
    F,
    /// Updates only, uniform; not part of YCSB.
    W,
    /// Reads two balances, and changes both in a guarded transaction, uniform.
    Transfer,
    /// Changes two balances in a transaction of merges, without reading them, uniform.
    MergeTransfer,
}

impl Workload {
    /// The distribution that YCSB gives it.
    pub const fn distribution(self) -> Distribution {
        match self {
            Self::D => Distribution::Latest,
            Self::W | Self::Transfer | Self::MergeTransfer => Distribution::Uniform,
            Self::A | Self::B | Self::C | Self::E | Self::F => Distribution::Zipfian,
        }
    }
}

/// How records are chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Distribution {
    /// A few records, scattered across the key space, are very popular.
    Zipfian,
    /// All records are equally likely.
    Uniform,
    /// The most recently written records are the most popular.
    Latest,
}

/// Where operations are sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// `resp://HOST:PORT,...`: Breccia's front end, or a real Redis.
    Resp(Addresses),
    /// `resp+wait://HOST:PORT`: a Redis with replicas, each write followed by `WAIT 1 0`.
    RespWait(Addresses),
    /// `resp+cluster://HOST:PORT`: all nodes of a cluster, each key at the node that leads it.
    RespCluster(Addresses),
    /// `grpc://HOST:PORT,...`: Breccia's gRPC front end, through one Rust client for each address.
    Grpc(Addresses),
    /// `grpc+unary://HOST:PORT,...`: the same, with a connection for each caller and unary calls.
    GrpcUnary(Addresses),
    /// `grpc+cluster://HOST:PORT`: all nodes of a cluster, through a client that finds leaders.
    GrpcCluster(Addresses),
    /// `etcd://HOST:PORT,...`: etcd's v3 API.
    Etcd(Addresses),
    /// `mongodb://HOST:PORT`: the primary of a MongoDB replica set.
    Mongo(Addresses),
    /// `inproc`: a node in this process, without any network.
    InProcess,
}

/// Addresses of the nodes of one target; connections take them in turn.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Addresses(Vec<String>);

impl Addresses {
    /// The address for the connection with this zero-based index.
    pub fn of(&self, connection: usize) -> &str {
        self.0.get(connection % self.0.len()).map_or("", String::as_str)
    }
}

impl fmt::Display for Addresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join(","))
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Resp(address) => write!(f, "resp://{address}"),
            Self::RespWait(address) => write!(f, "resp+wait://{address}"),
            Self::RespCluster(address) => write!(f, "resp+cluster://{address}"),
            Self::Grpc(address) => write!(f, "grpc://{address}"),
            Self::GrpcUnary(address) => write!(f, "grpc+unary://{address}"),
            Self::GrpcCluster(address) => write!(f, "grpc+cluster://{address}"),
            Self::Etcd(address) => write!(f, "etcd://{address}"),
            Self::Mongo(address) => write!(f, "mongodb://{address}"),
            Self::InProcess => f.write_str("inproc"),
        }
    }
}

impl FromStr for Target {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "inproc" {
            return Ok(Self::InProcess);
        }
        let wrong = || {
            "use resp://HOST:PORT, resp+cluster://HOST:PORT, resp+wait://HOST:PORT, \
             grpc://HOST:PORT, grpc+cluster://HOST:PORT, grpc+unary://HOST:PORT, \
             etcd://HOST:PORT, mongodb://HOST:PORT or inproc; \
             several addresses are separated by commas"
                .to_owned()
        };
        let (protocol, addresses) = text.split_once("://").ok_or_else(wrong)?;
        let addresses: Vec<String> = addresses.split(',').map(str::to_owned).collect();
        if addresses.iter().any(String::is_empty) {
            return Err(wrong());
        }
        let addresses = Addresses(addresses);
        match protocol {
            "resp" | "redis" => Ok(Self::Resp(addresses)),
            "resp+wait" => Ok(Self::RespWait(addresses)),
            "resp+cluster" => Ok(Self::RespCluster(addresses)),
            "grpc" | "http" => Ok(Self::Grpc(addresses)),
            "grpc+unary" => Ok(Self::GrpcUnary(addresses)),
            "grpc+cluster" => Ok(Self::GrpcCluster(addresses)),
            "etcd" => Ok(Self::Etcd(addresses)),
            "mongodb" => Ok(Self::Mongo(addresses)),
            _ => Err(wrong()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_read_what_they_show() {
        for text in [
            "resp://127.0.0.1:6379",
            "resp+wait://127.0.0.1:6379",
            "resp+cluster://h:1,h:2",
            "grpc://[::1]:7400,h:1",
            "grpc+unary://h:1",
            "grpc+cluster://h:1",
            "etcd://h:2",
            "mongodb://h:3",
            "inproc",
        ] {
            assert_eq!(text.parse::<Target>().expect(text).to_string(), text);
        }
        for text in ["", "resp://", "127.0.0.1:6379", "ftp://x", "grpc://a:1,"] {
            assert!(text.parse::<Target>().is_err(), "{text}");
        }
    }
}
