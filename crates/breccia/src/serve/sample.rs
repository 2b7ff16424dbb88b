//! Sample data for a program's own services, which `dev --sample NAME` loads.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use breccia_client::Client;
use breccia_command::progress;
use breccia_resources::atomic_file::{self, Readers};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use tokio_util::task::AbortOnDropHandle;

/// The number of parts that are loaded concurrently.
const AT_ONCE: usize = 8;
/// The deadline for a call that loads a part. It is long because the machine may be busy.
const PART_WITHIN: Duration = Duration::from_secs(5 * 60);

/// Sample data for a program's services, which is loaded in numbered parts.
pub struct Sample {
    parts: u64,
    load: Arc<dyn Fn(u64) -> BoxFuture<'static, breccia_toolkit::Result<()>> + Send + Sync>,
}

type Open = Arc<dyn Fn(Client) -> breccia_toolkit::Result<Sample> + Send + Sync>;

/// The samples that a program has, by name.
#[derive(Clone, Default)]
pub(crate) struct Samples(BTreeMap<&'static str, Open>);

impl Sample {
    /// Creates a sample of `parts` parts. `load` loads the part with the given zero-based number.
    ///
    /// If loading is interrupted, the next start resumes at the first part that may be incomplete,
    /// so a part can be loaded twice. Make its calls idempotent, or derive their request ids from
    /// the number of the part.
    pub fn new<L>(parts: u64, load: impl Fn(u64) -> L + Send + Sync + 'static) -> Self
    where
        L: Future<Output = breccia_toolkit::Result<()>> + Send + 'static,
    {
        Self { parts, load: Arc::new(move |part| load(part).boxed()) }
    }
}

impl Samples {
    pub(crate) fn add(
        &mut self,
        name: &'static str,
        open: impl Fn(Client) -> breccia_toolkit::Result<Sample> + Send + Sync + 'static,
    ) {
        self.0.insert(name, Arc::new(open));
    }

    pub(crate) fn has(&self, name: &Path) -> bool {
        name.to_str().is_some_and(|name| self.0.contains_key(name))
    }

    /// Loads the remaining parts of a sample. `file` records the number of parts already loaded.
    pub(crate) async fn load(&self, name: &Path, nodes: Vec<String>, file: &Path) -> Result<()> {
        let open = name.to_str().and_then(|name| self.0.get(name)).context("no such sample")?;
        let before = match std::fs::read_to_string(file) {
            Ok(count) => {
                count.trim().parse().with_context(|| format!("{} is damaged", file.display()))?
            }
            Err(error) if error.kind() == ErrorKind::NotFound => 0,
            Err(error) => {
                return Err(error).with_context(|| format!("cannot read {}", file.display()));
            }
        };
        let client =
            Client::builder().deadline(PART_WITHIN).tries_max(u32::MAX).connect(nodes).await?;
        let sample = open(client)?;
        if before >= sample.parts {
            return Ok(());
        }
        let bar = progress::count(sample.parts, &format!("loading {}", name.display()));
        bar.set_position(before);
        let begun = std::time::Instant::now();
        // Each part runs in its own task, because generating the data may take longer than loading
        // it.
        let parts = (before..sample.parts).map(|part| {
            let load = Arc::clone(&sample.load);
            AbortOnDropHandle::new(tokio::spawn(async move { load(part).await }))
        });
        let mut loading = stream::iter(parts).buffered(AT_ONCE);
        for count in before + 1.. {
            let Some(loaded) = loading.next().await else { break };
            loaded??;
            note(file, count).with_context(|| format!("cannot write {}", file.display()))?;
            bar.set_position(count);
        }
        bar.finish_and_clear();
        eprintln!("loaded {} in {:.1} s", name.display(), begun.elapsed().as_secs_f64());
        Ok(())
    }
}

/// Atomically writes a count to a file.
fn note(file: &Path, count: u64) -> std::io::Result<()> {
    atomic_file::write(file, count.to_string().as_bytes(), Readers::Default)
}
