//! Reads change feeds for clients: as a stream of pages, or one page at a time.

use std::sync::Arc;
use std::time::Duration;

use breccia_node::ChangeReader;
use breccia_resources::memory::{Account, charge_reads_to, retain_reads};
use breccia_types::changes::{Change, ChangePage};
use breccia_types::{RequestError, Table};
use futures::stream::{BoxStream, StreamExt, try_unfold};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::app::App;
use super::deadline::Deadline;

/// The longest interval between two pages of a stream, which keeps proxies from closing it.
const KEEP_ALIVE: Duration = Duration::from_secs(5);
/// The size after which a single page takes no further changes, in bytes.
const PAGE_BYTES: usize = 1 << 20;
/// How long a single page waits for shards that have not responded.
const SHARDS_PATIENCE: Duration = Duration::from_secs(1);

/// Streams the pages of a feed, each converted by `encode`. A page is read only when the client has
/// taken the previous one.
pub(crate) fn stream<W: Send + 'static>(
    app: &App,
    mut reader: ChangeReader,
    (deadline, account): (Deadline, Account),
    encode: impl Fn(&Table, ChangePage) -> Result<W, RequestError> + Send + Sync + 'static,
) -> BoxStream<'static, Result<W, RequestError>> {
    let (closing, encode) = (app.closing.clone(), Arc::new(encode));
    let start = reader.start_page().map(|page| encode(reader.table(), page));
    let patience = if start.is_some() { KEEP_ALIVE } else { Duration::ZERO };
    let pages = try_unfold((reader, patience), move |(mut reader, patience)| {
        let (closing, encode) = (closing.clone(), Arc::clone(&encode));
        let memory = Arc::new(account.reservation());
        // hyper stops polling a response whose client is not reading, and a read that was suspended
        // halfway would keep its turn at storage.
        let reading = AbortOnDropHandle::new(tokio::spawn(async move {
            let reading = charge_reads_to(Arc::clone(&memory), reader.next_page(patience));
            let page = closing.run_until_cancelled(deadline.limit(reading)).await;
            let page = page.ok_or(RequestError::ShuttingDown)???;
            Ok::<_, RequestError>((encode(reader.table(), page)?, reader, memory))
        }));
        async move {
            let (page, reader, _memory) = reading.await.map_err(RequestError::internal)??;
            Ok(Some((page, (reader, KEEP_ALIVE))))
        }
    });
    futures::stream::iter(start).chain(pages).boxed()
}

/// Reads the changes that are ready in all shards, as far as they fit into a page. If there are
/// none, waits at most `wait` for some.
pub(crate) async fn page(
    app: &App,
    reader: &mut ChangeReader,
    wait: Duration,
) -> Result<ChangePage, RequestError> {
    let (began, mut changes, mut bytes) = (Instant::now(), Vec::new(), 0);
    let mut patience = SHARDS_PATIENCE;
    loop {
        let reading = app.closing.run_until_cancelled(reader.next_page(patience));
        let mut page = reading.await.ok_or(RequestError::ShuttingDown)??;
        bytes += page.changes.iter().map(Change::bytes).sum::<usize>();
        retain_reads(bytes);
        changes.append(&mut page.changes);
        let for_shards = if page.is_caught_up { Duration::ZERO } else { SHARDS_PATIENCE };
        let for_changes = if changes.is_empty() { wait } else { Duration::ZERO };
        patience = for_shards.max(for_changes).saturating_sub(began.elapsed());
        if patience.is_zero() || bytes >= PAGE_BYTES {
            return Ok(ChangePage { changes, ..page });
        }
    }
}
