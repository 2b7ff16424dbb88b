//! A service whose keys send each other letters, and keep the letters that they receive.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use breccia_testkit::waiting::wait_for;
use breccia_toolkit::limits::WRITE_TIME_MAX;
use breccia_toolkit::{
    CallError, CalledBy, Caller, Calls, Outgoing, Partition, Plain, Result, Sent, Service,
    Snapshot, Status, Tables, Transaction, caller,
};
use parking_lot::Mutex;
use prost::{Message, Name};

use crate::support::Member;

const NAME: &str = "test.Mail";

#[derive(Clone, PartialEq, Message)]
pub(super) struct Letter {
    #[prost(string, tag = "1")]
    pub(super) from: String,
    #[prost(string, tag = "2")]
    pub(super) to: String,
    /// The texts to send, or the one text that has arrived.
    #[prost(string, repeated, tag = "3")]
    pub(super) texts: Vec<String>,
    /// The way in which to send them.
    #[prost(string, tag = "4")]
    pub(super) how: String,
}

impl Name for Letter {
    const NAME: &'static str = "Letter";
    const PACKAGE: &'static str = "test";
}

/// The texts whose arrival fails for now, each with the number of attempts.
#[derive(Clone, Default)]
pub(super) struct Faults(Arc<Mutex<BTreeMap<String, u32>>>);

pub(super) struct Mail {
    boxes: Plain<String, Letter>,
    faults: Faults,
    /// The current name of the method that receives a letter.
    receive: &'static str,
}

impl Faults {
    pub(super) fn add(&self, text: &str) {
        self.0.lock().insert(text.to_owned(), 0);
    }

    pub(super) fn remove(&self, text: &str) {
        self.0.lock().remove(text);
    }

    pub(super) fn attempts(&self, text: &str) -> u32 {
        self.0.lock()[text]
    }
}

impl Mail {
    fn post(&self, tx: &mut Transaction<'_>, letter: Letter) -> Result<bool> {
        let (millis, mut reply) = (Duration::from_millis, true);
        for text in &letter.texts {
            let one = Letter { texts: vec![text.clone()], ..letter.clone() };
            let returned = format!("returned {text}");
            let back = Letter { to: letter.from.clone(), texts: vec![returned], ..one.clone() };
            match letter.how.as_str() {
                "send" => _ = self.send(tx.send(), &one),
                "insured" => _ = self.send(self.send(tx.send(), &one).or_else(), &back),
                "schedule" => tx.after(Duration::ZERO).call(NAME, self.receive, &one),
                "now" => _ = self.send(tx.timer("t").at(0), &one),
                "soon" => _ = self.send(tx.timer("t").after(millis(3)), &one),
                "tomorrow" => _ = self.send(tx.timer("t").after(millis(86_400_000)), &one),
                "every" => _ = self.send(tx.timer("t").every(millis(20)), &one),
                "too often" => _ = self.send(tx.timer("t").every(millis(1)), &one),
                "cancel" => reply = tx.cancel("t"),
                "regret" => {
                    self.send(tx.send(), &one);
                    return Err(Status::aborted("changed its mind"));
                }
                method => _ = tx.send().call(NAME, method, &one),
            }
        }
        Ok(reply)
    }

    fn send<'s>(&self, outgoing: Outgoing<'s>, letter: &Letter) -> Sent<'s> {
        outgoing.call(NAME, self.receive, letter)
    }

    /// Stores a letter before deciding on it, so that a write which is not undone becomes visible.
    fn receive(&self, tx: &mut Transaction<'_>, letter: Letter) -> Result<()> {
        assert_eq!(caller(), CalledBy::Service);
        let text = letter.texts[0].as_str();
        let mut stored = self.boxes.get(tx, &letter.to)?.unwrap_or_default();
        stored.texts.push(text.to_owned());
        self.boxes.put(tx, &letter.to, &stored);
        let is_faulty = self.faults.0.lock().get_mut(text).map(|count| *count += 1).is_some();
        match text {
            "slow" => wait_for("the fault is removed", || !self.faults.0.lock().contains_key(text)),
            "panic" if is_faulty => panic!("it was asked to"),
            _ if is_faulty => return Err(Status::unavailable("not now")),
            "spam" => return Err(Status::permission_denied("no spam")),
            "cancel itself" => assert!(!tx.cancel("t"), "the timer has fired"),
            _ => {}
        }
        Ok(())
    }

    fn read(&self, view: &Snapshot<'_>, letter: Letter) -> Result<Letter> {
        Ok(self.boxes.get(view, &letter.to)?.unwrap_or_default())
    }
}

/// The service, with this name for the method that receives a letter.
pub(super) fn service(faults: &Faults, receive: &'static str) -> Service<Mail> {
    let faults = faults.clone();
    let open = move |tables: &mut Tables| Mail {
        boxes: tables.plain("boxes"),
        faults: faults.clone(),
        receive,
    };
    let from = |letter: &Letter| Partition::of::<String>("from", &letter.from);
    let to = |letter: &Letter| Partition::of::<String>("to", &letter.to);
    Service::new(NAME, &[], open)
        .write("Post", from, Mail::post)
        .write("PostAndWait", from, Mail::post)
        .wait("PostAndWait")
        .write(receive, to, Mail::receive)
        .internal(receive)
        .write("Stall", to, |_: &Mail, _: &mut Transaction<'_>, _: Letter| {
            std::thread::sleep(WRITE_TIME_MAX + Duration::from_millis(1_500));
            Ok(true)
        })
        .read("Read", to, Mail::read)
}

pub(super) async fn open(faults: &Faults) -> Member {
    Member::open(service(faults, "Receive"), tempfile::tempdir().expect("a folder"), &[]).await
}

/// Two keys other than `from`: one in its shard, and one in another shard.
pub(super) fn neighbors(member: &Member, from: &str) -> [String; 2] {
    let shard_of = |key: &str| {
        let slot = Partition::of::<String>("key", key).expect("a key").slot();
        member.node.placement().shard_of(slot)
    };
    [true, false].map(|is_near| {
        let mut keys = (0..1_000).map(|number| format!("{from}-{number}"));
        keys.find(|key| (shard_of(key) == shard_of(from)) == is_near).expect("a key")
    })
}

pub(super) fn letter(from: &str, to: &str, how: &str, texts: &[&str]) -> Letter {
    let texts = texts.iter().map(|text| (*text).to_owned()).collect();
    Letter { from: from.to_owned(), to: to.to_owned(), texts, how: how.to_owned() }
}

pub(super) async fn call(
    calls: &Calls,
    method: &str,
    letter: &Letter,
    caller: Caller,
) -> Result<bool, CallError> {
    let reply = calls.call((NAME, method), letter.encode_to_vec().into(), caller).await?;
    Ok(bool::decode(reply).expect("a reply"))
}

pub(super) async fn post(calls: &Calls, letter: Letter) -> bool {
    call(calls, "Post", &letter, Caller::default()).await.expect("posts")
}

/// The texts that a key has received.
pub(super) async fn received(calls: &Calls, key: &str) -> Vec<String> {
    let request = letter("", key, "", &[]).encode_to_vec().into();
    let reply = calls.call((NAME, "Read"), request, Caller::default()).await.expect("reads");
    Letter::decode(reply).expect("a letter").texts
}
