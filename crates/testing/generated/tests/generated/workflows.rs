//! Workflows and the policies of effects, through generated code and without a cluster.

#![allow(dead_code, unreachable_pub, reason = "generated code is public, and partly unused")]

use std::sync::{Arc, Mutex};
use std::time::Duration;

use breccia::{Alone, Effect, Result, Status, Tables, Transaction};
use tonic::Code;

breccia::include_proto!("trip.v1");

type Plan = fn(&mut Transaction<'_>);

/// The calls that have run, with the results and the error that each received.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<String>>>);

struct Agency(Plan, Log);

impl Log {
    fn add(&self, line: String) {
        self.0.lock().expect("no panic").push(line);
    }

    fn take(&self) -> Vec<String> {
        std::mem::take(&mut *self.0.lock().expect("no panic"))
    }
}

impl Agency {
    fn note(&self, tx: &Transaction<'_>, verb: &str, name: &str) -> Result<()> {
        let mut words = vec![verb.to_owned(), name.to_owned()];
        words.extend(tx.results().hold()?.into_iter().map(|ticket| ticket.text));
        words.extend(tx.result().pay().ok().map(|receipt| receipt.number.to_string()));
        words.extend(tx.error().map(|error| format!("({:?}: {})", error.code(), error.message())));
        self.1.add(words.join(" "));
        if name.starts_with("bad") { Err(Status::not_found(name)) } else { Ok(()) }
    }
}

impl Trips for Agency {
    fn book(&self, tx: &mut Transaction<'_>, _: Item) -> Result<Ticket> {
        self.0(tx);
        Ok(Ticket { text: "begun".to_owned() })
    }

    fn begin(&self, tx: &mut Transaction<'_>, item: Item) -> Result<Ticket> {
        self.book(tx, item)
    }

    fn hold(&self, tx: &mut Transaction<'_>, item: Item) -> Result<Ticket> {
        self.note(tx, "hold", &item.name).map(|()| Ticket { text: item.name.to_uppercase() })
    }

    fn release(&self, tx: &mut Transaction<'_>, item: Item) -> Result<Item> {
        self.note(tx, "release", &item.name).map(|()| item)
    }

    async fn pay(&self, effect: &Effect, _: Item) -> Result<Receipt> {
        self.1.add(format!("pay for {}", effect.results().hold()?.len()));
        Ok(Receipt { number: 7 })
    }

    async fn refund(&self, effect: &Effect, item: Item) -> Result<Item> {
        let (receipt, error) = (effect.result().pay()?, effect.error().expect("an error"));
        self.1.add(format!("refund {} ({})", receipt.number, error.message()));
        Ok(item)
    }
}

fn item(name: &str) -> Item {
    Item { name: name.to_owned() }
}

fn agency(plan: Plan) -> (Alone<Agency>, Log) {
    let log = Log::default();
    let shared = log.clone();
    (TripsServer::new(move |_: &mut Tables| Agency(plan, shared.clone())).alone(), log)
}

/// Returns the response or the error of a workflow, its calls, and its dead letters.
fn book(plan: Plan) -> (String, Vec<String>, Vec<String>) {
    let (mut agency, log) = agency(plan);
    let booked = agency.client().book(item("trip"));
    let outcome = booked.map_or_else(|error| format!("error: {}", error.message()), |it| it.text);
    (outcome, log.take(), agency.dead_letters())
}

fn order(tx: &Transaction<'_>, seats: &[&str], last: &str) {
    let holds = tx.join();
    for seat in seats {
        holds.send().hold(item(seat)).undo().release(item(seat));
    }
    let paid = holds.then().pay(item("card")).undo().refund(item("card"));
    paid.then().hold(item(last)).respond().or_else().release(item("trip"));
}

#[test]
fn each_step_receives_the_earlier_results_and_the_client_receives_the_chosen_one() {
    let (outcome, calls, _) = book(|tx| order(tx, &["a", "b"], "z"));
    assert_eq!(outcome, "Z");
    assert_eq!(calls, ["hold a", "hold b", "pay for 2", "hold z A B 7"]);
    assert_eq!(book(|tx| order(tx, &[], "z")).1, ["pay for 0", "hold z 7"]);
    assert_eq!(
        book(|tx| _ = tx.join().or_else().release(item("a"))),
        ("begun".into(), vec![], vec![])
    );

    let (outcome, calls, _) = book(|tx| {
        let later = tx.send().hold(item("a")).then_join();
        later.send().hold(item("b"));
        later.then_join().then().release(item("c"));
    });
    assert_eq!(outcome, "begun");
    assert_eq!(calls, ["hold a", "hold b", "release c A B"]);
}

#[test]
fn a_rejection_in_a_join_undoes_only_the_calls_that_succeeded() {
    let (outcome, calls, dead) = book(|tx| order(tx, &["a", "bad1", "b", "bad2"], "z"));
    assert_eq!((outcome.as_str(), dead.len()), ("error: bad1", 0));
    let undos = ["b B", "a A", "trip"].map(|it| format!("release {it} (NotFound: bad1)"));
    assert_eq!(calls[..4], ["hold a", "hold bad1", "hold b", "hold bad2"]);
    assert_eq!(calls[4..], undos);
}

#[test]
fn later_stages_are_undone_first_and_a_rejected_undo_stops_no_other() {
    let releases = ["release a A (NotFound: bad)", "release trip (NotFound: bad)"];
    let (mut agency, log) = agency(|tx| order(tx, &["a"], "bad"));
    agency.mock().pay(|_, _| Ok(Receipt { number: 9 }));
    agency.client().book(item("trip")).expect_err("rejected");
    assert_eq!(log.take()[2..], ["refund 9 (bad)", releases[0], releases[1]]);

    agency.mock().refund(|_, _| Err(Status::failed_precondition("too late")));
    assert_eq!(agency.client().book(item("trip")).expect_err("rejected").message(), "bad");
    assert_eq!(log.take()[2..], releases);
    assert_eq!(agency.dead_letters(), ["Refund: too late"]);
}

#[test]
fn a_rejection_that_nothing_handles_becomes_a_dead_letter() {
    let booked = book(|tx| _ = tx.send().hold(item("bad")).then().hold(item("b")));
    assert_eq!(booked, ("error: bad".into(), vec!["hold bad".into()], vec!["Hold: bad".into()]));
}

#[test]
fn each_or_else_call_of_a_plain_send_receives_the_error_before_it() {
    let (_, calls, _) = book(|tx| {
        tx.send().hold(item("bad1")).or_else().hold(item("bad2")).or_else().release(item("a"));
    });
    assert_eq!(calls, ["hold bad1", "hold bad2 (NotFound: bad1)", "release a (NotFound: bad2)"]);
}

#[test]
fn an_effect_can_start_a_workflow() -> Result<()> {
    let (mut agency, log) = agency(|tx| _ = tx.send().pay(item("card")));
    agency.mock().pay(|effect, card| {
        let holds = effect.join();
        holds.send().hold(card);
        holds.then().release(item("a"));
        Ok(Receipt::default())
    });
    agency.client().begin(item("trip"))?;
    assert_eq!(log.take(), ["hold card", "release a CARD"]);
    Ok(())
}

#[test]
fn a_workflow_that_breaks_a_rule_fails_its_function_and_sends_nothing() {
    fn a() -> Item {
        item("a")
    }
    let mistakes: [(Plan, &str); 10] = [
        (|tx| _ = tx.send().hold(a()).or_else().hold(a()).then().hold(a()), "move `or_else`"),
        (|tx| _ = tx.join().send().hold(a()).then().hold(a()), "add it to the join"),
        (|tx| _ = tx.join().send().hold(a()).or_else().hold(a()), "add it to the join"),
        (|tx| _ = tx.send().hold(a()).undo().hold(a()).undo().hold(a()), "only one `undo`"),
        (|tx| _ = tx.timer("t").at(0).hold(a()).then().hold(a()), "a timer cannot be a workflow"),
        (|tx| _ = tx.send().pay(a()).respond(), "Pay cannot `respond` with"),
        (|tx| _ = tx.send().hold(a()).respond().then().hold(a()).respond(), "only one step"),
        (|tx| (0..2).for_each(|_| order(tx, &[], "z")), "only one step"),
        (|tx| order(tx, &["a"; 999], "z"), "1001 steps in one workflow"),
        (|tx| order(tx, &["a"], ""), "name must not be empty"),
    ];
    for (plan, expected) in mistakes {
        let (outcome, calls, _) = book(plan);
        assert!(outcome.contains(expected) && calls.is_empty(), "{expected}: {outcome} {calls:?}");
    }
    let (mut agency, _) = agency(|tx| order(tx, &[], "z"));
    let error = agency.client().begin(a()).expect_err("it does not wait");
    assert_eq!(error.message(), "`respond` needs the option `wait`, which Begin does not have");
}

/// The number of periods after which each attempt of a failing effect runs.
fn attempts(plan: Plan, period: Duration) -> (Vec<u32>, Vec<String>) {
    let (mut agency, log) = agency(plan);
    let fail = |log: &Log| {
        log.add(String::new());
        Status::unavailable("down")
    };
    let (payments, refunds) = (log.clone(), log.clone());
    agency.mock().pay(move |_, _| Err(fail(&payments)));
    agency.mock().refund(move |_, _| Err(fail(&refunds)));
    let error = agency.client().book(item("trip")).expect_err("it still waits");
    assert_eq!(error.code(), Code::DeadlineExceeded);
    agency.advance(period / 2);
    let mut times = Vec::new();
    for time in 0..120 {
        times.extend(log.take().iter().map(|_| time));
        agency.advance(period);
    }
    (times, agency.dead_letters())
}

#[test]
fn an_effect_is_retried_and_parked_by_its_policy() {
    let seconds = attempts(|tx| _ = tx.send().pay(item("a")), Duration::from_secs(1));
    assert_eq!(seconds, (vec![0, 10, 30, 55, 80], vec!["Pay: down".to_owned()]));
    let hours = attempts(|tx| _ = tx.send().refund(item("a")), Duration::from_secs(3_600));
    assert_eq!(hours, (vec![0, 24, 48, 72], vec!["Refund: down".to_owned()]));
}
