//! Timestamps, and the node's clock, which never runs backward.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A point in time, in microseconds since 1970-01-01T00:00:00Z. Earlier times are negative.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Timestamp(i64);

impl Timestamp {
    /// The earliest representable timestamp.
    pub const MIN: Self = Self(i64::MIN);
    /// The latest representable timestamp.
    pub const MAX: Self = Self(i64::MAX);

    /// Creates a timestamp from microseconds since the Unix epoch.
    #[must_use]
    pub const fn from_micros(micros: i64) -> Self {
        Self(micros)
    }

    /// Creates a timestamp from milliseconds since the Unix epoch, or returns `None` on overflow.
    #[must_use]
    pub const fn from_millis(millis: i64) -> Option<Self> {
        match millis.checked_mul(1_000) {
            Some(micros) => Some(Self(micros)),
            None => None,
        }
    }

    /// Returns the microseconds since the Unix epoch.
    #[must_use]
    pub const fn as_micros(self) -> i64 {
        self.0
    }

    /// Returns the milliseconds since the Unix epoch, rounded down.
    #[must_use]
    pub const fn as_millis(self) -> i64 {
        self.0.div_euclid(1_000)
    }

    /// Adds a duration, saturating at [`Timestamp::MAX`].
    #[must_use]
    pub fn saturating_add(self, duration: Duration) -> Self {
        let micros = i64::try_from(duration.as_micros()).unwrap_or(i64::MAX);
        Self(self.0.saturating_add(micros))
    }

    /// Subtracts a duration, saturating at [`Timestamp::MIN`].
    #[must_use]
    pub fn saturating_sub(self, duration: Duration) -> Self {
        let micros = i64::try_from(duration.as_micros()).unwrap_or(i64::MAX);
        Self(self.0.saturating_sub(micros))
    }

    /// Returns the timestamp one microsecond later.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}µs", self.0)
    }
}

/// A source of wall-clock time. Clocks are injected so that tests can control the time.
pub trait Clock: Send + Sync + 'static {
    /// Returns the current time, which may jump in either direction.
    fn wall(&self) -> Timestamp;

    /// Returns the size of the clock jump that is being ignored, in microseconds, or 0 if there is
    /// none.
    fn refused_jump_micros(&self) -> i64 {
        0
    }
}

/// The operating system's clock.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn wall(&self) -> Timestamp {
        let micros = match SystemTime::now().duration_since(UNIX_EPOCH) {
            Ok(after) => i64::try_from(after.as_micros()).unwrap_or(i64::MAX),
            Err(before) => {
                i64::try_from(before.duration().as_micros()).map_or(i64::MIN, |micros| -micros)
            }
        };
        Timestamp::from_micros(micros)
    }
}

/// The largest jump of the wall clock, in either direction, that is still followed.
pub const CLOCK_JUMP_MAX: Duration = Duration::from_secs(60);

/// Steps of the wall clock below this size are not recorded until they add up to it.
const STEP_NOTED_MICROS: u64 = 100_000;

/// Follows a wall clock, unless that jumps by more than [`CLOCK_JUMP_MAX`].
///
/// A wall clock that is briefly set years ahead would permanently expire every row with a time to
/// live, and push all later timestamps into that future. The guard therefore detects jumps by
/// comparison with a monotonic clock. After a jump, it advances with the monotonic clock until the
/// wall clock is corrected or the process restarts.
pub struct JumpGuard<W, E> {
    wall: W,
    elapsed: E,
    /// The last accepted offset of the wall clock from the monotonic clock, in microseconds.
    lead: AtomicI64,
    refused: AtomicI64,
}

impl<W: Clock, E: Fn() -> Duration> JumpGuard<W, E> {
    /// Creates a guard for `wall`. `elapsed` returns the time since any fixed moment, according to
    /// a monotonic clock.
    pub fn new(wall: W, elapsed: E) -> Self {
        let lead = wall.wall().as_micros().saturating_sub(micros(elapsed()));
        Self { wall, elapsed, lead: AtomicI64::new(lead), refused: AtomicI64::new(0) }
    }
}

impl<W: Clock, E: Fn() -> Duration + Send + Sync + 'static> Clock for JumpGuard<W, E> {
    fn wall(&self) -> Timestamp {
        let (wall, elapsed) = (self.wall.wall().as_micros(), micros((self.elapsed)()));
        let lead = wall.saturating_sub(elapsed);
        let followed = self.lead.load(Ordering::Relaxed);
        let jump = lead.saturating_sub(followed);
        if jump.unsigned_abs() > u64::try_from(CLOCK_JUMP_MAX.as_micros()).unwrap_or(u64::MAX) {
            self.refused.store(jump, Ordering::Relaxed);
            return Timestamp(followed.saturating_add(elapsed));
        }
        // Write the offset only rarely, because every request on every thread reads it.
        if jump.unsigned_abs() > STEP_NOTED_MICROS {
            self.lead.store(lead, Ordering::Relaxed);
        }
        if self.refused.load(Ordering::Relaxed) != 0 {
            self.refused.store(0, Ordering::Relaxed);
        }
        Timestamp(wall)
    }

    fn refused_jump_micros(&self) -> i64 {
        self.refused.load(Ordering::Relaxed)
    }
}

fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}

/// A clock that a test sets by hand.
#[derive(Debug, Default)]
pub struct ManualClock(AtomicI64);

impl ManualClock {
    /// Creates a clock that is stopped at `now`.
    #[must_use]
    pub const fn new(now: Timestamp) -> Self {
        Self(AtomicI64::new(now.as_micros()))
    }

    /// Sets the time, forward or backward.
    pub fn set(&self, now: Timestamp) {
        self.0.store(now.as_micros(), Ordering::SeqCst);
    }

    /// Moves the time forward.
    pub fn advance(&self, by: Duration) {
        self.set(self.wall().saturating_add(by));
    }
}

impl Clock for ManualClock {
    fn wall(&self) -> Timestamp {
        Timestamp::from_micros(self.0.load(Ordering::SeqCst))
    }
}

/// The first byte of a message that carries its sender's time.
const STAMPED: u8 = u8::MAX;

/// The node's clock, which follows the wall clock but never runs backward.
///
/// Entries get their timestamps from this clock, and reads evaluate expiry against it. A read that
/// saw a row as expired at `t` is therefore followed only by entries with timestamps later than
/// `t`, so no write can revive a row that a reader saw as expired.
///
/// If a node's wall clock is wrong, the node uses the time of the other nodes by adding a
/// correction. Until it has compared clocks with them, the clock is unsettled: reads use it, but
/// the times that they see do not become a lower bound for later ones.
pub struct NodeClock {
    source: Box<dyn Clock>,
    latest: AtomicI64,
    /// The part of `latest` that other nodes may adopt: it comes from logs and leaders alone.
    shared: AtomicI64,
    is_sharing: AtomicBool,
    correction: AtomicI64,
    is_settled: AtomicBool,
}

impl NodeClock {
    /// Creates a clock over `source` that starts no earlier than `floor`, the latest timestamp that
    /// this node's shards have seen.
    #[must_use]
    pub fn new(source: Box<dyn Clock>, floor: Timestamp) -> Self {
        Self {
            source,
            latest: AtomicI64::new(floor.as_micros()),
            shared: AtomicI64::new(floor.as_micros()),
            is_sharing: AtomicBool::new(false),
            correction: AtomicI64::new(0),
            is_settled: AtomicBool::new(true),
        }
    }

    /// Marks the clock as unsettled until it has been compared with other clocks and
    /// [`NodeClock::settle`] is called.
    pub fn unsettle(&self) {
        self.is_settled.store(false, Ordering::SeqCst);
    }

    /// Whether the clock's timestamps may be stored.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.is_settled.load(Ordering::Relaxed)
    }

    /// Settles the clock, and sets the correction that is added to the wall clock, in microseconds.
    pub fn settle(&self, correction: i64) {
        self.correction.store(correction, Ordering::SeqCst);
        self.is_settled.store(true, Ordering::SeqCst);
    }

    /// Returns the correction that is added to the wall clock, in microseconds.
    #[must_use]
    pub fn correction_micros(&self) -> i64 {
        self.correction.load(Ordering::Relaxed)
    }

    /// Returns the wall-clock time without the correction.
    #[must_use]
    pub fn uncorrected(&self) -> Timestamp {
        self.source.wall()
    }

    /// Returns the latest timestamp that the clock has issued or seen.
    #[must_use]
    pub fn latest(&self) -> Timestamp {
        Timestamp(self.latest.load(Ordering::SeqCst))
    }

    fn wall(&self) -> i64 {
        self.source.wall().as_micros().saturating_add(self.correction_micros())
    }

    /// Returns the current time, which is never earlier than a time returned before.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        // Load the flag first: once the clock is settled, its correction is visible too.
        let is_settled = self.is_settled.load(Ordering::Acquire);
        let wall = self.wall();
        let before = match is_settled {
            true => self.latest.fetch_max(wall, Ordering::SeqCst),
            false => self.latest.load(Ordering::SeqCst),
        };
        Timestamp(before.max(wall))
    }

    /// Returns the size of the wall-clock jump that is being ignored, in microseconds, or 0 if
    /// there is none.
    #[must_use]
    pub fn refused_jump_micros(&self) -> i64 {
        self.source.refused_jump_micros()
    }

    /// Returns how far this clock is ahead of the corrected wall clock because of timestamps that
    /// it has seen.
    #[must_use]
    pub fn lead(&self) -> Duration {
        let ahead = self.now().as_micros().saturating_sub(self.wall());
        Duration::from_micros(u64::try_from(ahead).unwrap_or(0))
    }

    /// Ensures that all later timestamps are after `seen`, which another node's clock issued. This
    /// clock jumps forward if it is behind.
    pub fn advance_past(&self, seen: Timestamp) {
        if seen.as_micros() > self.shared.load(Ordering::SeqCst) {
            self.latest.fetch_max(seen.as_micros(), Ordering::SeqCst);
            self.shared.fetch_max(seen.as_micros(), Ordering::SeqCst);
        }
    }

    /// Returns a time that precedes all later timestamps of this node, and of every node that
    /// receives a later message from it. Only the leader of a shard may call this.
    #[must_use]
    pub fn horizon(&self) -> Timestamp {
        let now = if self.is_settled() { self.now() } else { self.latest() };
        self.shared.fetch_max(now.as_micros(), Ordering::SeqCst);
        now
    }

    /// Returns a time that is not before any horizon of which this node has heard, even indirectly.
    #[must_use]
    pub fn shared(&self) -> Timestamp {
        Timestamp(self.shared.load(Ordering::SeqCst))
    }

    /// Makes [`NodeClock::stamp`] add the time. All nodes must be able to read it.
    pub fn begin_sharing(&self) {
        if !self.is_sharing.load(Ordering::Relaxed) {
            self.is_sharing.store(true, Ordering::Relaxed);
        }
    }

    /// Prefixes a message to another node with this clock's time, so that whatever the message
    /// causes gets a later timestamp. The message must begin with a version below 255.
    #[must_use]
    pub fn stamp(&self, message: Bytes) -> Bytes {
        if !self.is_sharing.load(Ordering::Relaxed) {
            return message;
        }
        let time = self.shared.load(Ordering::SeqCst).to_be_bytes();
        [&[STAMPED], time.as_slice(), &message].concat().into()
    }

    /// Removes the prefix that [`NodeClock::stamp`] may have added, and advances past its time.
    #[must_use]
    pub fn receive(&self, message: Bytes) -> Bytes {
        let Some((&[STAMPED, time @ ..], rest)) = message.split_first_chunk::<9>() else {
            return message;
        };
        self.advance_past(Timestamp(i64::from_be_bytes(time)));
        self.begin_sharing();
        message.slice_ref(rest)
    }

    /// Issues a timestamp that is later than all earlier ones, and reserves the `reserved`
    /// timestamps that follow it: one for each command of an entry.
    #[must_use]
    pub fn timestamp(&self, reserved: u32) -> Timestamp {
        let wall = self.wall();
        let mut latest = self.latest.load(Ordering::SeqCst);
        loop {
            let first = wall.max(latest.saturating_add(1));
            let last = first.saturating_add(i64::from(reserved));
            match self.latest.compare_exchange_weak(
                latest,
                last,
                Ordering::SeqCst,
                Ordering::SeqCst,
            ) {
                Ok(_) => {
                    self.shared.fetch_max(last, Ordering::SeqCst);
                    return Timestamp(first);
                }
                Err(actual) => latest = actual,
            }
        }
    }
}

impl fmt::Debug for NodeClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeClock").field("latest", &self.latest).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    struct Shared(Arc<ManualClock>);
    impl Clock for Shared {
        fn wall(&self) -> Timestamp {
            self.0.wall()
        }
    }

    #[test]
    fn the_node_clock_stands_still_while_the_wall_clock_is_behind() {
        let wall = Arc::new(ManualClock::new(Timestamp::from_micros(1_000)));
        let clock = NodeClock::new(Box::new(Shared(wall.clone())), Timestamp::MIN);
        assert_eq!(clock.now().as_micros(), 1_000);
        wall.set(Timestamp::from_micros(10));
        assert_eq!(clock.now().as_micros(), 1_000);
        wall.set(Timestamp::from_micros(2_000));
        assert_eq!(clock.now().as_micros(), 2_000);
    }

    #[test]
    fn a_clock_that_is_not_settled_keeps_nothing_and_then_goes_by_its_correction() {
        let wall = Arc::new(ManualClock::new(Timestamp::from_micros(9_000)));
        let clock = NodeClock::new(Box::new(Shared(wall)), Timestamp::from_micros(100));
        clock.unsettle();
        assert_eq!(clock.now().as_micros(), 9_000);
        assert_eq!(clock.latest().as_micros(), 100);
        clock.settle(-8_000);
        assert_eq!(clock.now().as_micros(), 1_000);
        assert_eq!(clock.timestamp(0).as_micros(), 1_001);
        assert_eq!(clock.uncorrected().as_micros(), 9_000);
        assert_eq!(clock.lead(), Duration::from_micros(1));
    }

    #[test]
    fn a_jump_of_the_wall_clock_is_not_followed_but_small_steps_are() {
        const YEAR: Duration = Duration::from_secs(365 * 24 * 3_600);
        let wall = Arc::new(ManualClock::new(Timestamp::from_micros(0)));
        let even = Arc::new(ManualClock::default());
        let elapsed = {
            let even = Arc::clone(&even);
            move || Duration::from_micros(even.wall().as_micros().unsigned_abs())
        };
        let guard = JumpGuard::new(Shared(wall.clone()), elapsed);
        let second = Duration::from_secs(1);
        // Time that passes is no jump, however much of it.
        wall.advance(YEAR);
        even.advance(YEAR);
        let before = guard.wall();
        assert_eq!(before, wall.wall());
        wall.advance(CLOCK_JUMP_MAX);
        assert_eq!(guard.wall(), wall.wall());
        wall.advance(YEAR * 10);
        even.advance(second);
        let jumped = before.saturating_add(CLOCK_JUMP_MAX);
        assert_eq!(guard.wall(), jumped.saturating_add(second));
        assert!(guard.refused_jump_micros() > micros(YEAR * 9));
        wall.set(jumped.saturating_add(second));
        assert_eq!(guard.wall(), wall.wall());
        assert_eq!(guard.refused_jump_micros(), 0);
        wall.set(Timestamp::MIN);
        even.advance(second);
        assert_eq!(guard.wall(), jumped.saturating_add(second * 2));
    }

    #[test]
    fn stamps_are_later_than_every_read_and_leave_room_for_their_commands() {
        let wall = Arc::new(ManualClock::new(Timestamp::from_micros(1_000)));
        let clock = NodeClock::new(Box::new(Shared(wall)), Timestamp::from_micros(5_000));
        assert_eq!(clock.now().as_micros(), 5_000);
        assert_eq!(clock.timestamp(3).as_micros(), 5_001);
        assert_eq!(clock.timestamp(0).as_micros(), 5_005);
    }

    #[test]
    fn stamps_are_later_than_what_another_clock_gave_out() {
        let wall = Arc::new(ManualClock::new(Timestamp::from_micros(1_000)));
        let clock = NodeClock::new(Box::new(Shared(wall)), Timestamp::MIN);
        clock.advance_past(Timestamp::from_micros(9_000));
        assert_eq!(clock.timestamp(0).as_micros(), 9_001);
        clock.advance_past(Timestamp::from_micros(10));
        assert_eq!(clock.now().as_micros(), 9_001);
    }

    #[test]
    fn milliseconds_round_down_before_the_epoch_too() {
        assert_eq!(Timestamp::from_micros(-1).as_millis(), -1);
        assert_eq!(Timestamp::from_micros(1_999).as_millis(), 1);
        assert_eq!(Timestamp::from_millis(i64::MAX), None);
    }

    #[test]
    fn a_message_carries_the_times_of_logs_and_leaders_but_not_a_wall_clock() {
        let clock =
            |wall| NodeClock::new(Box::new(ManualClock::new(Timestamp(wall))), Timestamp(1));
        let (ahead, behind, message) = (clock(900), clock(100), Bytes::from_static(b"\x01m"));
        assert_eq!(behind.receive(ahead.stamp(message.clone())), message);
        ahead.begin_sharing();
        assert_eq!(ahead.now(), Timestamp(900));
        assert_eq!(ahead.stamp(message.clone()), b"\xff\0\0\0\0\0\0\0\x01\x01m"[..]);
        assert_eq!(ahead.horizon(), Timestamp(900));
        assert_eq!(behind.receive(ahead.stamp(message.clone())), message);
        assert_eq!(behind.timestamp(0), Timestamp(901));
    }
}
