//! Divides the process's limit on open files.
//!
//! Client connections get half of the limit, and connections on the peer port that have not
//! finished their handshake get a sixteenth. The rest is left to storage and to established peer
//! connections. The limit is read each time, so a change by `prlimit` takes effect at once.

use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::process::{Resource, getrlimit};

/// Open client connections, of all protocols and all nodes of this process.
static CLIENT_CONNECTIONS: AtomicUsize = AtomicUsize::new(0);

/// The process's current limit on open files.
#[must_use]
pub fn limit() -> usize {
    let limit = getrlimit(Resource::Nofile).current;
    limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

/// How many client connections one port accepts, given its configured maximum. One port cannot take
/// the whole share of clients, so that a flood on the Redis port leaves room for health checks.
#[must_use]
pub fn connections_max(configured: usize) -> usize {
    configured.min(limit() / 16 * 7)
}

/// How many connections on the peer port may be in their handshake at a time.
#[must_use]
pub fn handshakes_max() -> usize {
    limit() / 16
}

/// The descriptor of one client connection. Dropping it makes room for another connection.
#[derive(Debug)]
pub struct ClientSlot(());

impl ClientSlot {
    /// Takes a slot, unless clients have used up their share.
    #[must_use]
    pub fn try_take() -> Option<Self> {
        let share = limit() / 2;
        let one_more = |open: usize| (open < share).then_some(open + 1);
        let taken = CLIENT_CONNECTIONS.try_update(Ordering::Relaxed, Ordering::Relaxed, one_more);
        taken.ok().map(|_| Self(()))
    }
}

impl Drop for ClientSlot {
    fn drop(&mut self) {
        CLIENT_CONNECTIONS.fetch_sub(1, Ordering::Relaxed);
    }
}
