//! Limits how many reads from storage run at a time.
//!
//! The size of a value is unknown until it has been read, so its memory cannot be reserved in
//! advance. Instead, the window starts narrow and widens, as in TCP's slow start, only while reads
//! are queueing and their results are small. A slow disk then gets a deep queue, but a burst of
//! reads of large values never has more than a few of them in memory.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// The maximum number of concurrent reads.
const WIDTH_MAX: usize = 128;
/// A result of at least this many bytes returns the window to its minimum width.
const LARGE_RESULT_BYTES: usize = 256 << 10;

/// The reads that may run at a time. Clones share one window.
#[derive(Debug, Clone)]
pub struct ReadWindow(Arc<Window>);

#[derive(Debug)]
struct Window {
    permits: Semaphore,
    width_min: usize,
    state: Mutex<WindowState>,
}

#[derive(Debug)]
struct WindowState {
    /// Permits that exist, taken or not.
    width: usize,
    /// The width that the window is moving to. It narrows as running reads finish.
    target: usize,
    /// Reads that are running or waiting.
    demand: usize,
}

/// Permission to run one read. Keep it until the result has been accounted for.
#[derive(Debug)]
pub struct ReadPermit {
    window: Arc<Window>,
    is_running: bool,
}

impl ReadWindow {
    /// A window that always admits at least `width_min` reads.
    #[must_use]
    pub fn new(width_min: usize) -> Self {
        let state = Mutex::new(WindowState { width: width_min, target: width_min, demand: 0 });
        Self(Arc::new(Window { permits: Semaphore::new(width_min), width_min, state }))
    }

    /// Waits until another read may start. Reads start in the order in which they arrive.
    pub async fn enter(&self) -> ReadPermit {
        self.0.state.lock().demand += 1;
        let mut permit = ReadPermit { window: Arc::clone(&self.0), is_running: false };
        // The semaphore is never closed.
        if let Ok(taken) = self.0.permits.acquire().await {
            taken.forget();
            permit.is_running = true;
        }
        permit
    }
}

impl ReadPermit {
    /// Reports the size of the result, which decides how the window changes.
    pub fn finish(self, result_bytes: usize) {
        let mut state = self.window.state.lock();
        if result_bytes >= LARGE_RESULT_BYTES {
            state.target = self.window.width_min;
        } else if state.target < WIDTH_MAX {
            state.target += 1;
        }
    }
}

impl Drop for ReadPermit {
    fn drop(&mut self) {
        let mut state = self.window.state.lock();
        state.demand -= 1;
        state.target = state.target.min(state.demand).max(self.window.width_min);
        if self.is_running {
            state.width -= 1;
            let missing = state.target.saturating_sub(state.width);
            state.width += missing;
            self.window.permits.add_permits(missing);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use futures::stream::FuturesUnordered;
    use futures::{FutureExt, StreamExt};

    use super::*;

    /// Runs a burst of reads with results of these sizes, and returns the most that ran at a time.
    fn widest(window: &ReadWindow, sizes: &[usize]) -> usize {
        let mut waiting: FuturesUnordered<_> = sizes.iter().map(|_| window.enter()).collect();
        let (mut running, mut widest) = (VecDeque::new(), 0);
        for bytes in sizes {
            while let Some(Some(permit)) = waiting.next().now_or_never() {
                running.push_back(permit);
            }
            widest = widest.max(running.len());
            running.pop_front().expect("a read is running").finish(*bytes);
        }
        widest
    }

    #[test]
    fn small_reads_widen_the_window_and_large_ones_do_not() {
        let window = ReadWindow::new(2);
        assert_eq!(widest(&window, &[100; 1_000]), WIDTH_MAX);
        assert_eq!(widest(&window, &[LARGE_RESULT_BYTES; 1_000]), 2);
    }

    #[test]
    fn a_read_that_gives_up_waiting_takes_nothing_with_it() {
        let window = ReadWindow::new(1);
        let first = window.enter().now_or_never().expect("admitted");
        assert!(window.enter().now_or_never().is_none());
        drop(first);
        assert_eq!(widest(&window, &[LARGE_RESULT_BYTES; 3]), 1);
    }
}
