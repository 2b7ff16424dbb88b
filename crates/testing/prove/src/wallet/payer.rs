//! A client that makes random payments, and records those that are acknowledged.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use breccia_client::Error;
use futures::future::join_all;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;
use tonic::Code;

use super::Shared;
use super::audit::Kind;
use super::proto::Payment;

const DEADLINE: Duration = Duration::from_secs(5);
/// The rounds that a payer completes even in a short run, so that it makes every kind of payment.
const ROUNDS_MIN: u64 = 10;
/// The most transfers that a payer makes concurrently between the same two accounts.
const BURST_MAX: u64 = 4;
/// The longest hold. A capture follows within the same time, so that it races with the timer.
const HOLD_MS_MAX: u32 = 100;
/// An account that does not exist, and therefore rejects deposits.
const MISSING: &str = "missing";

/// Makes payments until the wallet stops.
pub(super) async fn pay(shared: Arc<Shared>, payer: u64, seed: u64, pause: Duration) {
    let mut random = StdRng::seed_from_u64(seed ^ payer);
    // Each account starts with an amount that the bank accepts.
    for (number, to) in shared.accounts.iter().enumerate() {
        let id = format!("{}-{payer}-first-{number}", Kind::TopUp.name());
        let first = Payment { from: id.clone(), to: to.clone(), cents: 1_000, id, hold_ms: 0 };
        make(&shared, Kind::TopUp, first, Duration::ZERO).await;
    }
    let kinds = [Kind::Transfer, Kind::Hold, Kind::Transfer, Kind::PayOut, Kind::TopUp];
    for (round, kind) in (0_u64..).zip(kinds.into_iter().cycle()) {
        if round >= ROUNDS_MIN && shared.is_stopping.load(Ordering::SeqCst) {
            break;
        }
        let mut account = || shared.accounts.choose(&mut random).cloned().unwrap_or_default();
        let (from, to) = (account(), account());
        let to =
            if kind != Kind::TopUp && random.random_ratio(1, 8) { MISSING.to_owned() } else { to };
        let burst = if kind == Kind::Transfer { random.random_range(1..=BURST_MAX) } else { 1 };
        let payments = (0..burst).map(|number| {
            let id = format!("{}-{payer}-{round}-{number}", kind.name());
            let from = if kind == Kind::TopUp { id.clone() } else { from.clone() };
            let to = if kind == Kind::PayOut { id.clone() } else { to.clone() };
            let (cents, hold_ms) =
                (random.random_range(1..100), random.random_range(0..HOLD_MS_MAX));
            let delay = Duration::from_millis(random.random_range(0..HOLD_MS_MAX).into());
            make(&shared, kind, Payment { id, from, to, cents, hold_ms }, delay)
        });
        join_all(payments.collect::<Vec<_>>()).await;
        sleep(pause).await;
    }
}

/// Makes one payment. A hold is captured after `delay`.
async fn make(shared: &Shared, kind: Kind, payment: Payment, delay: Duration) {
    let (client, request) = (&shared.client, payment.clone());
    let made = match kind {
        Kind::Transfer => client.transfer(request).deadline(DEADLINE).await,
        Kind::Hold => client.hold(request).deadline(DEADLINE).await,
        Kind::PayOut => client.pay_out(request).deadline(DEADLINE).await,
        Kind::TopUp => client.top_up(request).deadline(DEADLINE).await,
    };
    let is_missing = payment.to == MISSING;
    match made {
        Ok(_) => {
            let mut acknowledged = shared.acknowledged.lock();
            acknowledged.begun.push(payment.clone());
            acknowledged.delivered.extend((kind == Kind::Transfer).then(|| payment.id.clone()));
        }
        Err(error) => return note(shared, &payment, &error, is_missing),
    }
    if kind == Kind::Hold {
        sleep(delay).await;
        match client.capture(payment.clone()).deadline(DEADLINE).await {
            Ok(_) => shared.acknowledged.lock().delivered.push(payment.id),
            Err(error) => note(shared, &payment, &error, true),
        }
    }
}

/// Reports an error that neither a fault nor the state of the accounts explains.
fn note(shared: &Shared, payment: &Payment, error: &Error, may_be_missing: bool) {
    let Error::Status(status) = error else { return };
    match status.code() {
        Code::FailedPrecondition => {}
        Code::NotFound if may_be_missing => {}
        _ => shared.unexpected.lock().push(format!("{}: {status}", payment.id)),
    }
}
