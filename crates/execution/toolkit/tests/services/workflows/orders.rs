//! A service that holds three seats and charges a card. Each key keeps a journal of its calls.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use breccia_toolkit::{
    Caller, Calls, Effect, Partition, Plain, Result, Service, Status, StepResult, StepResults,
    Tables, Transaction,
};
use prost::Message;

const NAME: &str = "test.Orders";

/// The state outside the cluster, which all nodes share.
#[derive(Default)]
pub(super) struct World {
    /// The faults that are active, such as `taken a/1`.
    faults: Mutex<BTreeSet<String>>,
    /// The order and the effect ID of each attempt of an effect.
    attempts: Mutex<Vec<(String, String)>>,
}

pub(super) struct Orders {
    journals: Plain<String, String>,
    world: Arc<World>,
    /// The name of the method that holds a seat in this release.
    hold: &'static str,
}

impl World {
    pub(super) fn add(&self, fault: &str) {
        self.faults.lock().expect("locks").insert(fault.to_owned());
    }

    pub(super) fn repair(&self) {
        self.faults.lock().expect("locks").clear();
    }

    pub(super) fn attempts(&self, order: &str) -> Vec<String> {
        let all = self.attempts.lock().expect("locks");
        all.iter().filter(|(of, _)| of == order).map(|(_, id)| id.clone()).collect()
    }

    fn has(&self, fault: &str, key: &str) -> bool {
        self.faults.lock().expect("locks").contains(&format!("{fault} {key}"))
    }
}

fn seats(order: &str) -> [String; 3] {
    [0, 1, 2].map(|seat| format!("{order}/{seat}"))
}

impl Orders {
    fn note(&self, tx: &mut Transaction<'_>, key: &String, entry: &str) -> Result<String> {
        let journal = self.journals.get(tx, key)?.unwrap_or_default() + entry;
        self.journals.put(tx, key, &journal);
        Ok(journal)
    }

    fn order(&self, tx: &mut Transaction<'_>, order: &String, responds: bool) -> String {
        let holds = tx.join();
        for seat in seats(order) {
            holds.send().call(NAME, self.hold, &seat).undo().call(NAME, "Release", &seat);
        }
        let last = holds.then().call(NAME, "Charge", order).then().call(NAME, "Confirm", order);
        let last = if responds { last.respond() } else { last };
        last.or_else().call(NAME, "Cancel", order);
        "begun".to_owned()
    }

    fn hold(&self, tx: &mut Transaction<'_>, seat: String) -> Result<String> {
        self.note(tx, &seat, "+")?;
        match ["taken", "broken", "verbose"].map(|fault| self.world.has(fault, &seat)) {
            [true, ..] => Err(Status::already_exists("taken")),
            [_, true, _] => Err(Status::unavailable("broken")),
            [.., true] => Ok("x".repeat(70_000)),
            _ => Ok(seat[seat.len() - 1..].to_owned()),
        }
    }

    async fn charge(&self, effect: &Effect, order: String) -> Result<String> {
        self.world.attempts.lock().expect("locks").push((order.clone(), effect.id().to_owned()));
        while self.world.has("hanging", &order) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        if self.world.has("oversized", &order) {
            effect.send().call(NAME, "Charge", &"x".repeat(2 << 20));
        }
        match ["declined", "verbose"].map(|fault| self.world.has(fault, &order)) {
            [true, _] => Err(Status::failed_precondition("declined")),
            [_, true] => Ok("x".repeat(70_000)),
            _ => Ok("paid".to_owned()),
        }
    }

    fn confirm(&self, tx: &mut Transaction<'_>, order: String) -> Result<String> {
        let seats: Vec<String> = StepResults::of(tx.results(), NAME, self.hold)?;
        let receipt: String = StepResult::of(tx.result(), NAME, "Charge")?;
        tx.send().call(NAME, "Mail", &format!("mail {order}"));
        self.note(tx, &order, &format!("{receipt} {}", seats.concat()))
    }

    fn cancel(&self, tx: &mut Transaction<'_>, order: String) -> Result<String> {
        let code = tx.error().expect("an error").code();
        self.note(tx, &order, &format!("{code:?}"))
    }
}

pub(super) fn service(world: &Arc<World>, hold: &'static str) -> Service<Orders> {
    let (key, world) = (|key: &String| Partition::of::<String>("key", key), Arc::clone(world));
    let open = move |tables: &mut Tables| Orders {
        journals: tables.plain("journals"),
        world: Arc::clone(&world),
        hold,
    };
    Service::new(NAME, &[], open)
        .write("Begin", key, |it, tx, order| Ok(it.order(tx, &order, false)))
        .write("Buy", key, |it, tx, order| Ok(it.order(tx, &order, true)))
        .wait("Buy")
        .write(hold, key, Orders::hold)
        .write("Release", key, |it, tx, seat| it.note(tx, &seat, "-"))
        .effect("Charge", |it, effect, order| Box::pin(it.charge(effect, order)))
        .effect("Mail", |it, effect, order| Box::pin(it.charge(effect, order)))
        .write("Confirm", key, Orders::confirm)
        .write("Cancel", key, Orders::cancel)
        .read("Journal", key, |it, view, key| Ok(it.journals.get(view, &key)?.unwrap_or_default()))
}

/// Returns the response of a call, or the message of its error.
pub(super) async fn call(calls: &Calls, method: &str, key: &str) -> String {
    let request = key.to_owned().encode_to_vec().into();
    let caller = Caller { within: Some(Duration::from_secs(120)), ..Caller::default() };
    let reply = calls.call((NAME, method), request, caller).await;
    reply.map_or_else(|error| error.to_string(), |it| String::decode(it).expect("a response"))
}

/// The journals of an order's seats, and then that of the order.
pub(super) async fn journals(calls: &Calls, order: &str) -> Vec<String> {
    let mut journals = Vec::new();
    for key in seats(order).iter().map(String::as_str).chain([order]) {
        journals.push(call(calls, "Journal", key).await);
    }
    journals
}
