//! Unit tests of a service, without a cluster.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use breccia::{Alone, CalledBy, Result, Status};
use tonic::Code;

use crate::bank::{
    Account, Accounts, Bank, Done, Ids, MONTH, Move, Sum, account, id, moving, service,
};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// A bank in which Anna has 100 cents, and Ben and the account for fees have none.
fn bank() -> Result<Alone<Accounts>> {
    let mut bank = service().alone();
    for (name, cents) in [("anna", 100), ("ben", 0), ("fees", 0)] {
        bank.call::<Account>("Put", account(name, cents))?;
    }
    Ok(bank)
}

fn balances(bank: &Alone<Accounts>) -> [i64; 3] {
    let cents = |name| bank.read(|bank, view| bank.get(view, id(name))).expect("an account").cents;
    ["anna", "ben", "fees"].map(cents)
}

fn code<T: std::fmt::Debug>(result: Result<T>) -> Code {
    result.expect_err("an error").code()
}

#[test]
fn a_call_is_split_and_routed_as_on_a_node() -> Result<()> {
    let mut bank = bank()?;
    let peek = || moving("ben", "anna", 0);
    assert_eq!(bank.read(|bank, view| bank.peek(view, peek()))?.cents, 100);
    let stray = bank.call::<Account>("Peek", peek()).expect_err("another key");
    assert!(stray.message().contains(r#"the call has the key "ben", but accessed"#), "{stray}");
    let names = ["anna", "ben", "anna"].map(str::to_owned).to_vec();
    assert_eq!(bank.call::<Sum>("GetAll", Ids { names })?.cents, 200);
    assert_eq!(bank.call::<Sum>("Total", Done {})?.cents, 100);
    assert_eq!(code(bank.call::<Account>("Get", id(""))), Code::InvalidArgument);

    let gift = || moving("", "ben", 5);
    for method in ["Deposit", "Credit", "Pay", "Vanish"] {
        let unknown = bank.call::<Done>(method, gift()).expect_err("hidden");
        assert_eq!(unknown.message(), format!("the service bank.v1.Bank has no method {method}"));
    }
    CalledBy::Service.run(|| bank.call::<Done>("Deposit", gift()))?;
    assert_eq!(balances(&bank), [100, 5, 0]);
    Ok(())
}

#[test]
fn a_send_arrives_or_is_compensated() -> Result<()> {
    let mut bank = bank()?;
    bank.call::<Done>("Transfer", moving("anna", "ben", 30))?;
    assert_eq!(balances(&bank), [70, 30, 0]);
    let rejected = bank.call::<Done>("Transfer", moving("anna", "carl", 30)).expect_err("no Carl");
    assert_eq!((rejected.code(), rejected.message()), (Code::NotFound, "carl has no account"));
    assert_eq!(balances(&bank), [70, 30, 0]);

    bank.write(|bank, tx| bank.transfer(tx, moving("anna", "ben", 20)))?;
    assert_eq!(balances(&bank), [50, 30, 0], "the money is on its way");
    bank.advance(Duration::ZERO);
    assert_eq!(balances(&bank), [50, 50, 0]);
    assert_eq!(bank.dead_letters(), [""; 0]);
    Ok(())
}

#[test]
fn a_failing_send_is_retried_delays_only_its_pair_and_is_parked_after_a_day() -> Result<()> {
    let mut bank = bank()?;
    let frozen = Account { labels: [("frozen".into(), "".into())].into(), ..account("ben", 0) };
    let transfer =
        |bank: &mut Alone<_>, from, to| bank.call::<Done>("Transfer", moving(from, to, 10));
    bank.call::<Account>("Put", frozen.clone())?;
    assert_eq!(code(transfer(&mut bank, "anna", "ben")), Code::DeadlineExceeded);
    bank.call::<Account>("Put", account("ben", 0))?;
    assert_eq!(code(transfer(&mut bank, "anna", "ben")), Code::DeadlineExceeded);
    transfer(&mut bank, "anna", "fees")?;
    assert_eq!(balances(&bank), [70, 0, 10]);
    bank.advance(Duration::from_secs(1));
    assert_eq!(balances(&bank), [70, 20, 10]);

    bank.call::<Account>("Put", frozen)?;
    assert_eq!(code(transfer(&mut bank, "anna", "ben")), Code::DeadlineExceeded);
    bank.advance(DAY / 2);
    assert_eq!(bank.dead_letters(), [""; 0]);
    bank.advance(DAY);
    assert_eq!(bank.dead_letters(), ["Deposit: the account is frozen"]);
    Ok(())
}

#[test]
fn a_timer_repeats_until_it_is_replaced_or_canceled() -> Result<()> {
    let mut bank = bank()?;
    bank.call::<Done>("Save", moving("anna", "ben", 10))?;
    bank.advance(3 * MONTH + DAY);
    assert_eq!(balances(&bank), [70, 30, 0]);
    bank.call::<Done>("Save", moving("anna", "ben", 1))?;
    bank.advance(2 * MONTH + DAY);
    assert_eq!(balances(&bank), [68, 32, 0]);
    assert_eq!(code(bank.call::<Done>("StopSaving", id("ben"))), Code::NotFound);
    bank.call::<Done>("StopSaving", id("anna"))?;
    bank.advance(2 * MONTH);
    assert_eq!(balances(&bank), [68, 32, 0]);
    Ok(())
}

/// The test is asynchronous, because the effect must not need the test's thread to be free of a
/// runtime.
#[tokio::test]
async fn an_effect_runs_and_only_a_successful_one_commits_its_sends() -> Result<()> {
    let mut bank = bank()?;
    bank.call::<Done>("PayOut", moving("anna", "abroad", 30))?;
    assert_eq!(balances(&bank), [70, 0, 1]);
    let declined = bank.call::<Done>("PayOut", moving("anna", "nowhere", 30));
    assert_eq!(code(declined), Code::FailedPrecondition);
    assert_eq!(balances(&bank), [70, 0, 1]);
    Ok(())
}

#[test]
fn a_mocked_effect_is_retried_with_the_same_id() -> Result<()> {
    let (mut bank, ids) = (bank()?, Arc::new(Mutex::new(Vec::new())));
    let seen = Arc::clone(&ids);
    bank.mock_effect("Pay", move |effect, _: Move| {
        let mut seen = seen.lock().expect("no panic");
        seen.push(effect.id().to_owned());
        if seen.len() < 3 { Err(Status::not_found("the connection was lost")) } else { Ok(()) }
    });
    let pay = |bank: &mut Alone<_>| bank.call::<Done>("PayOut", moving("anna", "abroad", 30));
    assert_eq!(code(pay(&mut bank)), Code::DeadlineExceeded);
    bank.advance(DAY);
    pay(&mut bank)?;
    assert_eq!(balances(&bank), [40, 0, 0], "a failure is not refunded");
    let ids = ids.lock().expect("no panic");
    assert_eq!(ids.iter().map(|id| *id == ids[0]).collect::<Vec<_>>(), [true, true, true, false]);
    Ok(())
}
