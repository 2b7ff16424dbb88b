//! `cargo run --release --bin systems -- facets` measures the response times of a system in
//! `examples`, on running nodes that have loaded its sample.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use breccia_client::{Client, Error};
use clap::{Parser, Subcommand};
use hdrhistogram::Histogram;
use rand::RngExt;
use tokio::task::JoinSet;

use clients::{archive, crawl, metrics, prices, search};

/// The clients of the systems, made of their `.proto` files.
#[allow(dead_code, missing_docs, clippy::all, clippy::pedantic)]
mod clients {
    pub(crate) mod archive {
        breccia_client::include_proto!("archive.v1");
    }
    pub(crate) mod crawl {
        breccia_client::include_proto!("crawl.v1");
    }
    pub(crate) mod metrics {
        breccia_client::include_proto!("metrics.v1");
    }
    pub(crate) mod prices {
        breccia_client::include_proto!("prices.v1");
    }
    pub(crate) mod search {
        breccia_client::include_proto!("search.v1");
    }
}

/// How long calls are made before any is recorded.
const WARMUP: Duration = Duration::from_secs(1);
/// Significant decimal digits of recorded latencies.
const LATENCY_DIGITS: u8 = 3;

/// Measures the systems in `examples`, on running nodes that have loaded their samples.
#[derive(Debug, Parser)]
#[command(name = "systems")]
struct Arguments {
    /// Nodes as HOST:PORT, separated by commas
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:7400", global = true)]
    server: Vec<String>,
    /// How long each kind of call is measured
    #[arg(long, default_value_t = 10, global = true)]
    seconds: u64,
    #[command(subcommand)]
    system: System,
}

/// The systems, named after their directories.
#[derive(Debug, Subcommand)]
enum System {
    PriceHistory,
    HtmlArchive {
        /// Directory from which the pages were loaded
        #[arg(long, env = "PAGES")]
        folder: PathBuf,
    },
    Metrics,
    CrawlScheduler,
    Facets,
}

#[tokio::main]
async fn main() -> Result<()> {
    let Arguments { server, seconds, system } = Arguments::parse();
    let client = Client::connect(server).await?;
    let bench = Bench { seconds: Duration::from_secs(seconds) };
    println!("{:<44} {:>9} {:>10} {:>10}", "call", "calls/s", "p50 ms", "p99 ms");
    match system {
        System::PriceHistory => bench.prices(prices::PricesClient(client)).await,
        System::HtmlArchive { folder } => {
            bench.archive(archive::ArchiveClient(client), &folder).await
        }
        System::Metrics => bench.metrics(metrics::MetricsClient(client)).await,
        System::CrawlScheduler => bench.crawl(crawl::CrawlClient(client)).await,
        System::Facets => bench.facets(search::SearchClient(client)).await,
    }
}

struct Bench {
    seconds: Duration,
}

impl Bench {
    /// Has so many callers make one call after the other, and prints how long the calls took.
    async fn measure<F>(&self, name: &str, callers: usize, call: impl Fn() -> F) -> Result<()>
    where
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        let (begun, mut all) = (Instant::now(), Histogram::<u64>::new(LATENCY_DIGITS)?);
        let mut calling = JoinSet::new();
        let timed = || {
            let call = call();
            async move {
                let begun = Instant::now();
                call.await.map(|()| begun.elapsed())
            }
        };
        for _ in 0..callers {
            calling.spawn(timed());
        }
        while let Some(took) = calling.join_next().await {
            let took = took??;
            if begun.elapsed() < WARMUP + self.seconds {
                calling.spawn(timed());
            }
            if begun.elapsed() > WARMUP {
                all.record(u64::try_from(took.as_micros())?)?;
            }
        }
        #[expect(clippy::cast_precision_loss, reason = "for people to read")]
        let millis = |quantile| all.value_at_quantile(quantile) as f64 / 1_000.0;
        let rate = all.len() / self.seconds.as_secs();
        println!("{name:<44} {rate:>9} {:>10.2} {:>10.2}", millis(0.5), millis(0.99));
        Ok(())
    }

    async fn prices(&self, client: prices::PricesClient) -> Result<()> {
        let toys = prices::Products { begin_with: "toys-".to_owned() };
        let summary = client.statistics(toys.clone()).await?;
        ensure!(summary.prices > 900_000, "{} prices: load the sample first", summary.prices);
        self.measure("Statistics of a million prices", 1, || {
            let request = client.statistics(toys.clone());
            async move { request.await.map(drop) }
        })
        .await?;
        self.measure("At, 8 callers", 8, || {
            let product = format!("toys-{:05}", rand::rng().random_range(0..10_000));
            let (store, at) = ("Oslo".to_owned(), "2026-08-01".to_owned());
            let request = client.at(prices::Moment { product, store, at });
            async move { request.await.map(drop) }
        })
        .await
    }

    async fn archive(&self, client: archive::ArchiveClient, folder: &Path) -> Result<()> {
        let total = client.total(archive::Nothing {}).await?;
        let mut pages = Vec::new();
        find(folder, folder, &mut pages)?;
        ensure!(!pages.is_empty(), "{} has no pages", folder.display());
        self.measure("Fetch as of a date", 1, || {
            let (host, path) = pages[rand::rng().random_range(0..pages.len())].clone();
            let request = client.fetch(archive::Visit { host, path, at: "2026-11-15".to_owned() });
            async move { request.await.map(drop) }
        })
        .await?;
        let mib = |bytes: u64| bytes >> 20;
        println!(
            "{} versions of {} pages: {} MiB take {} MiB",
            total.versions,
            total.pages,
            mib(total.html_bytes),
            mib(total.stored_bytes)
        );
        Ok(())
    }

    async fn metrics(&self, client: metrics::MetricsClient) -> Result<()> {
        let names = client.list(metrics::Names::default()).await?.metrics;
        ensure!(!names.is_empty(), "there are no metrics: load the sample first");
        let mut events = 0;
        for metric in &names {
            let metric = metric.clone();
            let range = metrics::Range { metric, by_day: true, ..metrics::Range::default() };
            let series = client.query(range).await?;
            events += series.total.map_or(0, |total| total.events);
        }
        println!("{} metrics have {events} events", names.len());
        self.measure("Query of 24 hours", 1, || {
            let metric = names[rand::rng().random_range(0..names.len())].clone();
            let request = client.query(metrics::Range { metric, ..metrics::Range::default() });
            async move { request.await.map(drop) }
        })
        .await
    }

    async fn crawl(&self, client: crawl::CrawlClient) -> Result<()> {
        for callers in [1, 8] {
            let (name, fewer) = (format!("Next 20 pages, {callers} callers"), Arc::default());
            self.measure(&name, callers, || {
                let (request, fewer) =
                    (client.next(crawl::Wanted { most: 20 }), Arc::<AtomicUsize>::clone(&fewer));
                async move {
                    let is_less = request.await?.pages.len() < 20;
                    fewer.fetch_add(usize::from(is_less), Ordering::Relaxed);
                    Ok(())
                }
            })
            .await?;
            println!("calls that got fewer pages: {}", fewer.load(Ordering::Relaxed));
        }
        Ok(())
    }

    async fn facets(&self, client: search::SearchClient) -> Result<()> {
        let all = client.find(search::Query::default()).await?;
        ensure!(all.products > 0, "there are no products: load the sample first");
        let values = |facet: usize| all.facets.get(facet).map(|facet| facet.values.clone());
        let (brands, categories) = (values(0).context("brands")?, values(1).context("categories")?);
        for callers in [1, 8] {
            let name = format!("Find with any filter, {callers} callers");
            self.measure(&name, callers, || {
                let mut random = rand::rng();
                let mut query = search::Query::default();
                if random.random() {
                    query.brand.clone_from(&brands[random.random_range(0..brands.len())].value);
                }
                if random.random() {
                    let category = random.random_range(0..categories.len());
                    query.category.clone_from(&categories[category].value);
                }
                let request = client.find(query);
                async move { request.await.map(drop) }
            })
            .await?;
        }
        Ok(())
    }
}

/// Finds the pages of a folder, as host and path.
fn find(root: &Path, folder: &Path, pages: &mut Vec<(String, String)>) -> Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let (path, kind) = entry.and_then(|entry| Ok((entry.path(), entry.file_type()?)))?;
        if kind.is_dir() {
            find(root, &path, pages)?;
        } else if kind.is_file() && path.extension().is_some_and(|name| name == "html") {
            let name = path.strip_prefix(root)?.to_string_lossy().into_owned();
            if let Some((host, path)) = name.split_once('/') {
                pages.push((host.to_owned(), format!("/{path}")));
            }
        }
    }
    Ok(())
}
