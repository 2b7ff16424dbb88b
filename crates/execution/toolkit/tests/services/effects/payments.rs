//! A service that pays through a mock bank, for the tests of effects and of stored calls.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use breccia_node::{Node, NodeConfig, Severity};
use breccia_testkit::cluster::config;
use breccia_testkit::waiting::wait_until;
use breccia_toolkit::{
    AnyService, CallError, CallFilter, CalledBy, Caller, Calls, Effect, Partition, PendingCall,
    Plain, Result, Service, Services, Snapshot, Status, Tables, Transaction, caller,
};
use breccia_types::time::SystemClock;
use breccia_types::{Clock, Timestamp};
use prost::Message;
use prost_reflect::prost_types::field_descriptor_proto::Type;
use prost_reflect::prost_types::{
    DescriptorProto, FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet,
    MethodDescriptorProto, ServiceDescriptorProto,
};
use tempfile::TempDir;
use tonic::Code;

use crate::support::Member;

pub(crate) const NAME: &str = "test.Payments";

/// How the bank, or the method `Deposit`, treats an account.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Behavior {
    Succeeds,
    Returns(Code),
    Panics,
    /// Does not respond until the behavior changes.
    Hangs,
    /// Succeeds, but sends its result to a method that does not exist.
    SendsNowhere,
}

/// The external system, which all nodes share.
#[derive(Default)]
pub(crate) struct Bank {
    behaviors: Mutex<BTreeMap<String, Behavior>>,
    /// The effect ID of each attempt, by account.
    attempts: Mutex<BTreeMap<String, Vec<String>>>,
    pub(crate) attempts_total: AtomicUsize,
}

impl Bank {
    pub(crate) fn set(&self, account: &str, behavior: Behavior) {
        self.behaviors.lock().expect("locks").insert(account.to_owned(), behavior);
    }

    pub(crate) fn attempts(&self, account: &str) -> Vec<String> {
        self.attempts.lock().expect("locks").get(account).cloned().unwrap_or_default()
    }

    pub(crate) fn ids(&self, account: &str) -> BTreeSet<String> {
        self.attempts(account).into_iter().collect()
    }

    fn behavior(&self, account: &str) -> Behavior {
        self.behaviors.lock().expect("locks").get(account).copied().unwrap_or(Behavior::Succeeds)
    }
}

pub(crate) struct Payments {
    /// Counts the events of each account.
    events: Plain<(String, String), u64>,
    bank: Arc<Bank>,
}

impl Payments {
    fn note(&self, tx: &mut Transaction<'_>, account: &String, event: &str) -> Result<()> {
        let count = self.events.get(tx, (account, event))?.unwrap_or_default();
        self.events.put(tx, (account, event), &(count + 1));
        Ok(())
    }

    fn events(&self, view: &Snapshot<'_>, account: String) -> Result<String> {
        let mut events = Vec::new();
        for row in self.events.scan(view, (&account,)) {
            let ((_, event), count) = row?;
            events.push(format!("{event}={count}"));
        }
        Ok(events.join(" "))
    }

    fn deposit(&self, tx: &mut Transaction<'_>, account: String) -> Result<()> {
        match self.bank.behavior(&account) {
            Behavior::Returns(code) => Err(Status::new(code, "the account is closed")),
            Behavior::Panics => panic!("the account is corrupt"),
            _ => self.note(tx, &account, "deposited"),
        }
    }

    async fn pay(&self, effect: &Effect, account: String) -> Result<()> {
        assert_eq!(caller(), CalledBy::Service);
        let id = effect.id().to_owned();
        self.bank.attempts.lock().expect("locks").entry(account.clone()).or_default().push(id);
        self.bank.attempts_total.fetch_add(1, Ordering::SeqCst);
        // This call must be discarded unless the attempt succeeds.
        effect.send().call(NAME, "Paid", &account);
        loop {
            match self.bank.behavior(&account) {
                Behavior::Succeeds => return Ok(()),
                Behavior::Returns(code) => return Err(Status::new(code, "the bank said no")),
                Behavior::Panics => panic!("the bank is on fire"),
                Behavior::Hangs => tokio::time::sleep(Duration::from_millis(10)).await,
                Behavior::SendsNowhere => {
                    effect.send().call(NAME, "Nowhere", &account);
                    return Ok(());
                }
            }
        }
    }
}

/// The account to which `Transfer` sends from `account`.
pub(crate) fn partner(account: &str) -> String {
    format!("{account}-partner")
}

/// A release without the methods `Pay`, `Notify` and `Deposit`.
pub(crate) fn reduced_service(bank: &Arc<Bank>) -> Service<Payments> {
    let key = |account: &String| Partition::of::<String>("account", account);
    let bank = Arc::clone(bank);
    let open = move |tables: &mut Tables| Payments {
        events: tables.plain("events"),
        bank: Arc::clone(&bank),
    };
    Service::new(NAME, descriptors(), open)
        .write("Paid", key, |it, tx, account| it.note(tx, &account, "paid"))
        .write("Refund", key, |it, tx, account| it.note(tx, &account, "refunded"))
        .read("Events", key, Payments::events)
}

pub(crate) fn service(bank: &Arc<Bank>) -> Service<Payments> {
    let key = |account: &String| Partition::of::<String>("account", account);
    let pay_out = |_: &Payments, tx: &mut Transaction<'_>, account: String| {
        tx.send().call(NAME, "Pay", &account).or_else().call(NAME, "Refund", &account);
        Ok(())
    };
    reduced_service(bank)
        .effect("Pay", |it, effect, account| Box::pin(it.pay(effect, account)))
        .effect("Notify", |it, effect, account| Box::pin(it.pay(effect, account)))
        .write("Deposit", key, Payments::deposit)
        .write("PayOut", key, pay_out)
        .write("PayOutAndWait", key, pay_out)
        .wait("PayOutAndWait")
        .write("Announce", key, |_, tx, account: String| {
            tx.send().call(NAME, "Notify", &account);
            Ok(())
        })
        .write("Transfer", key, |_, tx, account: String| {
            tx.send()
                .call(NAME, "Deposit", &partner(&account))
                .or_else()
                .call(NAME, "Refund", &account);
            Ok(())
        })
        .write("Give", key, |_, tx, account: String| {
            tx.send().call(NAME, "Deposit", &partner(&account));
            Ok(())
        })
        .write("Plan", key, |_, tx, account: String| {
            let hour = Duration::from_secs(3_600);
            tx.timer("monthly").after(hour).call(NAME, "Deposit", &account);
            tx.after(2 * hour).call(NAME, "Deposit", &partner(&account));
            Ok(())
        })
        .write("Tick", key, |_, tx, account: String| {
            tx.timer("tick").every(Duration::from_millis(10)).call(NAME, "Deposit", &account);
            Ok(())
        })
}

/// Describes the method `Pay`.
fn descriptors() -> &'static [u8] {
    let field = FieldDescriptorProto {
        name: Some("account".to_owned()),
        number: Some(1),
        r#type: Some(Type::String.into()),
        ..FieldDescriptorProto::default()
    };
    let message = DescriptorProto {
        name: Some("Payment".to_owned()),
        field: vec![field],
        ..DescriptorProto::default()
    };
    let method = MethodDescriptorProto {
        name: Some("Pay".to_owned()),
        input_type: Some(".test.Payment".to_owned()),
        output_type: Some(".test.Payment".to_owned()),
        ..MethodDescriptorProto::default()
    };
    let service = ServiceDescriptorProto {
        name: Some("Payments".to_owned()),
        method: vec![method],
        options: None,
    };
    let file = FileDescriptorProto {
        name: Some("payments.proto".to_owned()),
        package: Some("test".to_owned()),
        message_type: vec![message],
        service: vec![service],
        syntax: Some("proto3".to_owned()),
        ..FileDescriptorProto::default()
    };
    FileDescriptorSet { file: vec![file] }.encode_to_vec().leak()
}

/// The system clock plus an offset.
#[derive(Clone, Default)]
pub(crate) struct FastClock(Arc<AtomicI64>);

impl FastClock {
    pub(crate) fn advance(&self, by: Duration) {
        self.0.fetch_add(i64::try_from(by.as_micros()).expect("fits"), Ordering::SeqCst);
    }
}

impl Clock for FastClock {
    fn wall(&self) -> Timestamp {
        Timestamp::from_micros(SystemClock.wall().as_micros() + self.0.load(Ordering::SeqCst))
    }
}

/// Opens a single node. Its services are not open yet.
pub(crate) async fn start(
    service: Service<Payments>,
    folder: TempDir,
    change: impl Fn(&mut NodeConfig),
) -> (Member, Services) {
    let services = Services::new([Arc::new(service) as Arc<dyn AnyService>]);
    let node = breccia_testkit::cluster::open_again(|| {
        let mut config = config(folder.path(), &[]);
        change(&mut config);
        services.extend(&mut config);
        config
    })
    .await;
    (Member { calls: services.calls(node.clone()), node, folder }, services)
}

/// Opens a single node with a new bank.
pub(crate) async fn open() -> (Member, Arc<Bank>, FastClock) {
    let (bank, clock) = (Arc::default(), FastClock::default());
    let folder = tempfile::tempdir().expect("a folder");
    let with_clock = |config: &mut NodeConfig| config.clock = Box::new(clock.clone());
    let (member, services) = start(service(&bank), folder, with_clock).await;
    services.open(&member.node).await.expect("opens the services");
    (member, bank, clock)
}

/// Stops a node, and returns its data directory.
pub(crate) async fn stop(Member { node, folder, .. }: Member) -> TempDir {
    node.shutdown().await;
    folder
}

pub(crate) async fn try_call(
    calls: &Calls,
    method: &str,
    account: &str,
) -> Result<String, CallError> {
    let request = account.to_owned().encode_to_vec().into();
    let reply = calls.call((NAME, method), request, Caller::default()).await?;
    Ok(String::decode(reply).expect("a response"))
}

pub(crate) async fn call(calls: &Calls, method: &str, account: &str) -> String {
    try_call(calls, method, account).await.expect("the call succeeds")
}

/// The counts of an account's events, such as `paid=1 refunded=2`.
pub(crate) async fn events(calls: &Calls, account: &str) -> String {
    call(calls, "Events", account).await
}

/// Lists calls, and checks that the list is complete.
pub(crate) async fn list(calls: &Calls, filter: CallFilter) -> Vec<PendingCall> {
    let filter = CallFilter { limit: Some(1_000), ..filter };
    let list = calls.pending_calls(filter).await.expect("lists");
    assert_eq!(list.failed_shards, []);
    assert_eq!(usize::try_from(list.total), Ok(list.calls.len()));
    list.calls
}

/// Waits until exactly `count` calls match a filter, and returns them.
pub(crate) async fn wait_for_calls(
    calls: &Calls,
    filter: CallFilter,
    count: usize,
) -> Vec<PendingCall> {
    let mut found = Vec::new();
    wait_until(&format!("{count} calls match {filter:?}"), async || {
        found = list(calls, filter.clone()).await;
        found.len() == count
    })
    .await;
    found
}

/// Waits until no call is stored. A call's successors are stored in the shard of its key, so the
/// list must be empty twice.
pub(crate) async fn settle(calls: &Calls) {
    for _ in 0..2 {
        wait_for_calls(calls, CallFilter::default(), 0).await;
    }
}

/// The findings of `doctor` that mention `breccia calls`.
pub(crate) async fn findings(node: &Node) -> Vec<(Severity, String)> {
    let all = node.reports().doctor().await.expect("findings").into_iter();
    let about_calls = all.filter(|finding| finding.advice.contains("breccia calls"));
    about_calls.map(|finding| (finding.severity, finding.message)).collect()
}
