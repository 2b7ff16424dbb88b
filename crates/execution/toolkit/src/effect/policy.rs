//! The timeout, retries and concurrency of an effect method.

use std::time::Duration;

use breccia_shard::commit::pending::{
    Failure, PARKED_AFTER, PendingCall, RETRY_DELAY, RETRY_DELAY_MAX,
};
use breccia_types::Timestamp;

use crate::limits::{EFFECT_CONCURRENCY_MAX, EFFECT_TIME_MAX, EFFECTS_AT_ONCE};

/// The settings of an effect method, for [`Service::effect_policy`](crate::Service::effect_policy).
///
/// Each attempt follows the policy of the release that runs it, even if an earlier release sent
/// the effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EffectPolicy {
    pub(crate) timeout: Duration,
    pub(crate) concurrency: usize,
    retry_delay: Duration,
    retry_delay_max: Option<Duration>,
    retry_for: Duration,
    attempts: u32,
}

impl Default for EffectPolicy {
    fn default() -> Self {
        Self {
            timeout: EFFECT_TIME_MAX,
            concurrency: EFFECTS_AT_ONCE,
            retry_delay: RETRY_DELAY,
            retry_delay_max: None,
            retry_for: PARKED_AFTER,
            attempts: u32::MAX,
        }
    }
}

impl EffectPolicy {
    /// Sets the time after which an attempt is canceled and counts as a failure. The default is 60 s.
    ///
    /// # Panics
    /// If the timeout is zero.
    #[must_use]
    pub const fn timeout(self, timeout: Duration) -> Self {
        assert!(!timeout.is_zero(), "the timeout of an effect must not be zero");
        Self { timeout, ..self }
    }

    /// Sets the maximum number of concurrent attempts on each node. The default is 64.
    ///
    /// # Panics
    /// If the number is zero or exceeds [`EFFECT_CONCURRENCY_MAX`].
    #[must_use]
    pub fn concurrency(self, concurrency: usize) -> Self {
        assert!(
            (1..=EFFECT_CONCURRENCY_MAX).contains(&concurrency),
            "the concurrency of an effect must be between 1 and {EFFECT_CONCURRENCY_MAX}"
        );
        Self { concurrency, ..self }
    }

    /// Sets the delay before the first retry, which doubles with each failure. The default is 1 s.
    ///
    /// # Panics
    /// If the delay is zero.
    #[must_use]
    pub const fn retry_delay(self, retry_delay: Duration) -> Self {
        assert!(!retry_delay.is_zero(), "the retry delay of an effect must not be zero");
        Self { retry_delay, ..self }
    }

    /// Sets the maximum delay before a retry. The default is 5 minutes, or the first delay if that
    /// is longer.
    ///
    /// # Panics
    /// If the delay is zero.
    #[must_use]
    pub const fn retry_delay_max(self, delay: Duration) -> Self {
        assert!(!delay.is_zero(), "the retry delay of an effect must not be zero");
        Self { retry_delay_max: Some(delay), ..self }
    }

    /// Parks an effect that still fails this long after its first failure. The default is a day.
    #[must_use]
    pub const fn retry_for(self, retry_for: Duration) -> Self {
        Self { retry_for, ..self }
    }

    /// Parks an effect after this many failed attempts. An attempt that a failover interrupts is not
    /// counted. By default, there is no limit.
    ///
    /// # Panics
    /// If the number is zero.
    #[must_use]
    pub const fn attempts(self, attempts: u32) -> Self {
        assert!(attempts > 0, "an effect needs at least one attempt");
        Self { attempts, ..self }
    }

    /// The failure of an effect after another attempt has failed at `now`.
    pub(crate) fn failure_of(&self, call: &PendingCall, error: &str, now: Timestamp) -> Failure {
        let failure = call.failed(error, now);
        let is_retried = failure.attempts < self.attempts
            && now < failure.since.saturating_add(self.retry_for)
            && !crate::isolation::is_disabled(error);
        let factor = 2_u32.saturating_pow(failure.attempts.saturating_sub(1));
        let longest = self.retry_delay_max.unwrap_or(RETRY_DELAY_MAX.max(self.retry_delay));
        let delay = self.retry_delay.saturating_mul(factor).min(longest);
        Failure { retry_at: is_retried.then(|| now.saturating_add(delay)), ..failure }
    }
}
