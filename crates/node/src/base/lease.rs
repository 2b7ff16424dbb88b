//! A node's lease on its copy of the catalog, and the changes that must wait for such leases.
//!
//! While its lease lasts, a node has applied every acknowledged change that a statement can see.
//! `cluster/leases.rs` has the protocol.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use breccia_meta::MetaWrite;
use breccia_meta::rules::typed::migrations::MigrationStep;
use breccia_meta::rules::typed::{BlockChange, TypedChange};
use breccia_meta::rules::{PassStep, RulesChange};
use breccia_types::LogIndex;
use futures::future::BoxFuture;
use rustix::time::{ClockId, clock_gettime};

/// How long a lease lasts on its holder's clock.
pub(crate) const LEASE: Duration = Duration::from_secs(1);
/// How long other nodes honor a lease. The margin covers clocks that run at different rates.
pub(crate) const LEASE_HONORED: Duration = Duration::from_millis(1_100);

/// Completes once every node with a lease has applied the meta shard's log up to an index. It may
/// never complete.
pub(crate) type Announcer = Arc<dyn Fn(LogIndex) -> BoxFuture<'static, ()> + Send + Sync>;

/// The lease of this node.
#[derive(Default)]
pub(crate) struct Lease {
    /// The end of the lease, in microseconds of [`since_boot`].
    until: AtomicU64,
}

impl Lease {
    pub(crate) fn is_held(&self) -> bool {
        since_boot() < Duration::from_micros(self.until.load(Ordering::Acquire))
    }

    /// Records a lease that began at this reading of [`since_boot`].
    pub(crate) fn extend_from(&self, start: Duration) {
        let until = u64::try_from((start + LEASE).as_micros()).unwrap_or_default();
        self.until.fetch_max(until, Ordering::Release);
    }
}

/// Whether a change may affect the tables, indexes, schemas or permissions that a statement sees.
pub(crate) const fn is_visible(write: &MetaWrite) -> bool {
    match write {
        MetaWrite::Register { .. }
        | MetaWrite::Remove { .. }
        | MetaWrite::Mark { .. }
        | MetaWrite::Configure { .. }
        | MetaWrite::Place { .. }
        | MetaWrite::Backup { .. }
        | MetaWrite::SetAuthorities { .. }
        | MetaWrite::SetWeight { .. }
        | MetaWrite::StepDown { .. }
        | MetaWrite::SetMaintenance { .. }
        | MetaWrite::SetLoadBalancing { .. }
        | MetaWrite::SetSplitPolicy { .. }
        | MetaWrite::DisableMethod { .. } => false,
        MetaWrite::Rules { change } => !matches!(
            change,
            RulesChange::Installed { .. }
                | RulesChange::RecordLoad { .. }
                | RulesChange::Hold { .. }
                | RulesChange::Release { .. }
                | RulesChange::Pass { step: PassStep::Edit { .. } | PassStep::Claim { .. } }
                | RulesChange::Typed {
                    typed: TypedChange::Count { .. }
                        | TypedChange::Stage { .. }
                        | TypedChange::Renew(_)
                        | TypedChange::Freeze(_)
                        | TypedChange::Discard(_)
                        | TypedChange::Block(BlockChange::Keep { .. })
                        | TypedChange::Migrate(
                            MigrationStep::Draft { .. } | MigrationStep::EndDraft(_)
                        )
                }
        ),
        _ => true,
    }
}

/// The time since the machine booted, including the time that it was suspended.
pub(crate) fn since_boot() -> Duration {
    #[cfg(target_os = "linux")]
    let since = clock_gettime(ClockId::Boottime);
    // On macOS, this clock continues while the machine is suspended.
    #[cfg(not(target_os = "linux"))]
    let since = clock_gettime(ClockId::Monotonic);
    let seconds = u64::try_from(since.tv_sec).unwrap_or(0);
    Duration::new(seconds, u32::try_from(since.tv_nsec).unwrap_or(0))
}
