//! Sample data for a program's own services, which `dev --sample NAME` loads.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use breccia_client::Client;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use tokio_util::task::AbortOnDropHandle;

use crate::progress;

/// How many parts are loaded at a time.
const AT_ONCE: usize = 8;
/// How long a call may take that loads a part: the machine may be busy with much else.
const PART_WITHIN: Duration = Duration::from_secs(5 * 60);

/// Data that is loaded in parts.
pub struct Sample {
    parts: u64,
    load: Arc<dyn Fn(u64) -> BoxFuture<'static, breccia_toolkit::Result<()>> + Send + Sync>,
}

type Open = Arc<dyn Fn(Client) -> breccia_toolkit::Result<Sample> + Send + Sync>;

/// The samples that a program has, by name.
#[derive(Clone, Default)]
pub(crate) struct Samples(BTreeMap<&'static str, Open>);

impl Sample {
    /// So many parts, and what loads one by its number from 0. If loading is interrupted, the next start goes on
    /// with the first part that may be incomplete: give its calls a request id by the number, or let them be
    /// such that a second time changes nothing.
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

    /// Loads a sample, as far as it is not loaded. How far that is stands in a file.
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
        // Each in a task: to make the data may take longer than to load it.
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

/// Writes a count into a file, whole or not at all.
fn note(file: &Path, count: u64) -> std::io::Result<()> {
    let new = file.with_extension("new");
    std::fs::write(&new, count.to_string())?;
    std::fs::rename(new, file)
}
