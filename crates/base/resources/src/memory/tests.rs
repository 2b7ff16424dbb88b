use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::{join, join_all};
use futures::poll;
use tokio::task::yield_now;
use tokio::time::{Instant, advance, timeout};

use super::*;

const MIB: usize = 1 << 20;
/// Large requests can use 12 MiB of this.
const CAPACITY: usize = 16 * MIB;

fn holding(pool: &MemoryPool, bytes: usize) -> Reservation {
    let reservation = Account::new(pool, 0).reservation();
    assert!(reservation.try_grow(bytes), "{bytes} bytes fit: {:?}", pool.usage());
    reservation
}

#[test]
fn one_account_may_exceed_the_pool_and_small_requests_still_fit() {
    let pool = MemoryPool::new(CAPACITY);
    let held = [holding(&pool, 12 * MIB), holding(&pool, 100 * MIB)];
    assert!(!holding(&pool, 0).try_grow(MIB));
    drop(holding(&pool, 20_000));
    drop(held);
    assert_eq!(pool.usage().reserved_bytes, 0);
}

#[tokio::test(start_paused = true)]
async fn accounts_that_wait_while_they_hold_memory_all_finish_within_the_bound() {
    let pool = MemoryPool::new(CAPACITY);
    let peak = AtomicUsize::new(0);
    let uploads = (0..50).map(async |number| {
        let reservation = holding(&pool, 0);
        for _ in 0..=number % 20 {
            reservation.grow(MIB).await.expect("no deadlock");
            peak.fetch_max(pool.usage().reserved_bytes, Ordering::Relaxed);
            yield_now().await;
        }
    });
    join_all(uploads).await;
    assert!((12 * MIB..=CAPACITY + 20 * MIB).contains(&peak.into_inner()));
    assert_eq!((pool.usage().reserved_bytes, pool.usage().waiting), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn the_account_that_has_waited_longest_exceeds_the_pool_next() {
    let pool = MemoryPool::new(CAPACITY);
    let (oversize, waiter) = (holding(&pool, 100 * MIB), holding(&pool, 0));
    let mut waiting = pin!(waiter.grow(50 * MIB));
    assert!(poll!(&mut waiting).is_pending());
    drop(oversize);
    assert!(!holding(&pool, 0).try_grow(50 * MIB), "a newcomer does not overtake");
    assert_eq!(waiting.await, Ok(()));
    assert_eq!(holding(&pool, 0).grow(50 * MIB).await, Err(MemoryExhausted));
    assert_eq!(pool.usage().waiting, 0);
}

#[tokio::test(start_paused = true)]
async fn a_total_limit_counts_concurrent_waits_once_and_ends_with_its_guard() {
    let pool = MemoryPool::new(CAPACITY);
    let _oversize = holding(&pool, 100 * MIB);
    let waiter = holding(&pool, 0);
    let time_until_rejected = async || {
        let start = Instant::now();
        assert_eq!(waiter.grow(50 * MIB).await, Err(MemoryExhausted));
        start.elapsed()
    };

    let limit = waiter.account().limit_total_wait();
    let concurrent = join(waiter.grow(50 * MIB), waiter.grow(50 * MIB));
    assert!(timeout(WAIT_MAX / 4, concurrent).await.is_err());
    advance(WAIT_MAX).await;
    assert_eq!(time_until_rejected().await, WAIT_MAX * 3 / 4);
    assert_eq!(waiter.grow(MIB).await, Ok(()), "available memory is still granted");

    drop(limit);
    assert_eq!(time_until_rejected().await, WAIT_MAX);
}

#[tokio::test(start_paused = true)]
async fn a_stalled_client_yields_only_when_others_wait_and_one_that_makes_progress_never() {
    let pool = MemoryPool::new(CAPACITY);
    let (oversize, waiter) = (holding(&pool, 100 * MIB), holding(&pool, 0));
    let account = oversize.account();
    let _wait = account.wait_for_client();
    advance(10 * STALLED_AFTER).await;
    assert!(!account.must_yield(), "nothing is waiting");

    let mut waiting = pin!(waiter.grow(50 * MIB));
    assert!(poll!(&mut waiting).is_pending());
    account.on_transferred(PROGRESS_BYTES);
    assert!(!account.must_yield());
    advance(STALLED_AFTER).await;
    account.on_transferred(1);
    assert!(account.must_yield(), "a trickle is not progress");
}

#[tokio::test(start_paused = true)]
async fn stalled_clients_keep_half_of_the_pool() {
    let pool = MemoryPool::new(CAPACITY);
    let stalled: Vec<_> = (0..12).map(|_| holding(&pool, MIB)).collect();
    let _waits: Vec<_> = stalled.iter().map(|held| held.account().wait_for_client()).collect();
    let (_oversize, waiter) = (holding(&pool, 100 * MIB), holding(&pool, 0));
    let mut waiting = pin!(waiter.grow(2 * MIB));
    assert!(poll!(&mut waiting).is_pending());
    advance(STALLED_AFTER).await;
    assert_eq!(stalled.iter().filter(|held| held.account().must_yield()).count(), 4);
}

#[tokio::test(start_paused = true)]
async fn a_result_that_does_not_fit_is_read_again_when_it_does() {
    let pool = MemoryPool::new(CAPACITY);
    let (oversize, reader) = (holding(&pool, 100 * MIB), holding(&pool, 0));
    let reads = AtomicUsize::new(0);
    let read = async || Ok::<_, ()>(reads.fetch_add(1, Ordering::Relaxed));
    let mut reading = pin!(read_within(&reader, read, |_| 20 * MIB));
    assert!(poll!(&mut reading).is_pending());
    drop(oversize);
    assert_eq!(reading.await, Ok(Ok(1)));
    assert_eq!(reader.bytes(), 40 * MIB);
}
