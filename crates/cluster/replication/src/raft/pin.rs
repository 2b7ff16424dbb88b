//! Stops a replica from applying entries after an index, until its state there has been captured.
//!
//! A pin only bounds the entries that are handed to the apply threads. It holds no lock, so it can
//! end while the state is still being captured; [`Pin::release`] then reports that the capture is
//! invalid.

use std::sync::Weak;
use std::time::Duration;

use breccia_raft::{Moment, Role};
use breccia_types::{LogIndex, Timestamp};
use tokio::sync::watch;

use super::clock;
use super::cut::{CutError, CutState, CutToken};
use super::replica::{Replica, ReplicaState};

/// `None` until the replica is at the index; then its timestamp, or the reason why the pin ended.
type PinStatus = Option<Result<Timestamp, CutError>>;

/// A replica's promise not to apply entries after an index. Dropping the pin ends the promise.
#[derive(Debug)]
pub struct Pin {
    replica: Weak<Replica>,
    token: CutToken,
    status: watch::Receiver<PinStatus>,
    duration_max: Duration,
}

/// A pin in the state of a replica.
pub(super) struct ActivePin {
    token: CutToken,
    index: LogIndex,
    until: Moment,
    /// The term in which the replica was the leader when it was pinned.
    led_in: Option<u64>,
    status: watch::Sender<PinStatus>,
}

impl Pin {
    /// Waits until the replica has applied exactly the pinned index, and returns the latest
    /// timestamp of any command up to there.
    ///
    /// # Errors
    /// [`CutError`] if the pin has ended.
    pub async fn reached(&mut self) -> Result<Timestamp, CutError> {
        let waiting = self.status.wait_for(Option::is_some);
        match tokio::time::timeout(self.duration_max, waiting).await {
            Ok(Ok(status)) => status.clone().unwrap_or(Err(CutError::Stopped)),
            Ok(Err(_)) => Err(CutError::Stopped),
            Err(_) => Err(CutError::PinExpired),
        }
    }

    /// Lets the replica continue, and confirms that its data has not changed since
    /// [`Pin::reached`] returned.
    ///
    /// # Errors
    /// [`CutError`] if the pin had already ended. Whatever was read under it must be discarded.
    pub fn release(self) -> Result<(), CutError> {
        let was_pinned = self.replica.upgrade().is_some_and(|replica| replica.unpin(self.token));
        match self.status.borrow().clone() {
            Some(Err(error)) => Err(error),
            Some(Ok(_)) if was_pinned => Ok(()),
            _ => Err(CutError::Stopped),
        }
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        if let Some(replica) = self.replica.upgrade() {
            replica.unpin(self.token);
        }
    }
}

impl Replica {
    /// Pins the replica at an index that it has not passed.
    pub(super) fn pin(&self, token: CutToken, index: LogIndex) -> Result<Pin, CutError> {
        let duration_max = self.shared.timing.pin_max();
        let (sender, status) = watch::channel(None);
        let pinned = self.on(|state, now| {
            if state.cut.pin.is_some() {
                return Err(CutError::Busy);
            }
            if state.cut.is_installing {
                return Err(CutError::Installing);
            }
            // Any committed entry may already be with an apply thread.
            if state.raft.committed().max(state.position.log_id.index) > index {
                return Err(CutError::Passed);
            }
            let (until, led_in) = (now.after(duration_max), state.led_in());
            state.cut.pin = Some(ActivePin { token, index, until, led_in, status: sender });
            Ok(())
        });
        pinned.ok_or(CutError::Stopped)??;
        Ok(Pin { replica: self.me.clone(), token, status, duration_max })
    }

    /// Ends the pin of a cut. Returns whether the replica was running and had that pin.
    pub(super) fn unpin(&self, token: CutToken) -> bool {
        self.on(|state, _| state.cut.pin.take_if(|pin| pin.token == token)).flatten().is_some()
    }
}

impl ReplicaState {
    /// Reports that the pinned index is reached, or ends a pin that may not last any longer.
    pub(super) fn check_pin(&mut self) {
        let Some(pin) = &self.cut.pin else { return };
        if self.led_in().is_some_and(|term| pin.led_in != Some(term)) {
            self.cut.end_pin(CutError::Elected);
        } else if clock::now() >= pin.until {
            self.cut.end_pin(CutError::PinExpired);
        } else if self.position.log_id.index == pin.index && pin.status.borrow().is_none() {
            pin.status.send_replace(Some(Ok(self.position.timestamp)));
        }
    }

    /// The last entry that may be applied now.
    pub(super) fn apply_limit(&self) -> LogIndex {
        let to_apply = self.raft.to_apply();
        self.cut.pin.as_ref().map_or(to_apply, |pin| to_apply.min(pin.index))
    }

    fn led_in(&self) -> Option<u64> {
        (self.raft.role() == Role::Leader).then(|| self.raft.ballot().term)
    }
}

impl CutState {
    /// Ends the pin early, if there is one.
    pub(super) fn end_pin(&mut self, reason: CutError) {
        if let Some(pin) = self.pin.take() {
            pin.status.send_replace(Some(Err(reason)));
        }
    }
}
