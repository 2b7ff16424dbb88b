//! The transport's counters.

use std::sync::atomic::{AtomicU64, Ordering};

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Counts since the transport's start.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
        pub struct Counts {
            $($(#[$doc])* pub $name: u64,)*
        }

        #[derive(Debug, Default)]
        pub(crate) struct Metrics {
            $(pub(crate) $name: Counter,)*
        }

        impl Metrics {
            pub(crate) fn counts(&self) -> Counts {
                Counts { $($name: self.$name.get(),)* }
            }
        }
    };
}

counters! {
    /// Frames handed to the operating system.
    frames_sent,
    /// Frames received and delivered.
    frames_received,
    /// Bytes handed to the operating system, excluding handshakes.
    bytes_sent,
    /// Bytes read, excluding handshakes.
    bytes_received,
    /// Writes to the operating system. Frames that are queued together share one write.
    writes,
    /// Calls sent to peers.
    calls_sent,
    /// Calls that this node rejected as `Busy`, because too many bytes were pending for the peer.
    calls_busy,
    /// Calls received from peers.
    calls_received,
    /// Attempts to connect.
    connects_attempted,
    /// Attempts to connect that failed.
    connects_failed,
    /// Connections reestablished after an earlier connection to the same peer was lost.
    reconnects,
    /// Connections accepted, counted before the handshake.
    accepted,
    /// Connections closed immediately because there were too many.
    turned_away,
    /// Accepted connections whose handshake failed.
    greetings_failed,
    /// Handshakes that either side rejected with a stated reason.
    rejections,
    /// Connections closed because a frame violated the protocol.
    frames_invalid,
    /// Connections closed because the peer stopped responding.
    silences,
}

#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, count: usize) {
        self.0.fetch_add(u64::try_from(count).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub(crate) fn increment(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
