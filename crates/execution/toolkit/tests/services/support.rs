//! Nodes with a service that counts.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use breccia_node::Node;
use breccia_testkit::cluster::{self, config};
use breccia_toolkit::{
    AnyService, CallError, Caller, Calls, Cluster, Combine, Partition, Plain, Result, Service,
    Services, Snapshot, Status, Tables, Transaction, limits::WRITE_TIME_MAX,
};
use breccia_types::{RequestError, RequestId};
use bytes::Bytes;
use prost::Message;
use tempfile::TempDir;

pub(crate) const NAME: &str = "test.Counters";

/// Counts by name, and moves between two counts of one name.
pub(crate) struct Counters {
    counts: Plain<(String, String), u64>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Total {
    #[prost(uint64, tag = "1")]
    pub(crate) total: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Names {
    #[prost(string, repeated, tag = "1")]
    pub(crate) names: Vec<String>,
}

impl Combine for Total {
    fn combine(self, other: Self) -> Self {
        Self { total: self.total + other.total }
    }
}

impl Counters {
    fn open(tables: &mut Tables) -> Self {
        Self { counts: tables.plain("counts") }
    }

    pub(crate) fn add(&self, tx: &mut Transaction<'_>, name: String) -> Result<u64> {
        let key = (&name, "free");
        let count = self.counts.get(tx, key)?.unwrap_or_default() + 1;
        self.counts.put(tx, key, &count);
        Ok(count)
    }

    /// Moves one from `free` to `taken`; refuses after it has written if there is none.
    fn take(&self, tx: &mut Transaction<'_>, name: String) -> Result<u64> {
        let (free, taken) = ((&name, "free"), (&name, "taken"));
        let now = self.counts.get(tx, taken)?.unwrap_or_default() + 1;
        self.counts.put(tx, taken, &now);
        match self.counts.get(tx, free)?.unwrap_or_default() {
            0 => Err(Status::failed_precondition("none is free")),
            count => {
                self.counts.put(tx, free, &(count - 1));
                Ok(now)
            }
        }
    }

    /// Adds one to each name of a list that has one name.
    fn add_all(&self, tx: &mut Transaction<'_>, names: Names) -> Result<Total> {
        let mut names = names.names;
        let one = names.pop().expect("a name");
        assert!(names.iter().all(|name| *name == one), "those of one key have a call of their own");
        let more = names.into_iter().map(|name| self.add_one(tx, name));
        let more = more.reduce(|left, right| Ok(left?.combine(right?))).transpose()?;
        let last = self.add_one(tx, one)?;
        Ok(more.map_or(last.clone(), |more| more.combine(last)))
    }

    /// Adds one to this name and to another, later.
    fn add_later(&self, tx: &mut Transaction<'_>, name: String) -> Result<u64> {
        let other = format!("{name}-elsewhere");
        tx.after(Duration::from_millis(500)).call(NAME, "Add", &name);
        tx.after(Duration::from_millis(200)).call(NAME, "Add", &other);
        self.counts.put(tx, (&name, "asked"), &0);
        Ok(0)
    }

    fn refuse_later(&self, tx: &mut Transaction<'_>, name: String) -> Result<u64> {
        for method in ["Get", "Vanish"].into_iter().filter(|method| name == *method) {
            tx.after(Duration::ZERO).call(NAME, method, &name);
        }
        tx.after(Duration::ZERO).call(NAME, "Take", &name);
        self.add(tx, name)
    }

    fn numbers<'v>(
        &self,
        view: &'v Snapshot<'_>,
        upto: u64,
    ) -> Result<impl Iterator<Item = Result<String>> + 'v> {
        if upto == 0 {
            return Err(Status::out_of_range("there are none"));
        }
        let now = view.now();
        let numbers = (1..=upto).map(move |number| match number {
            7_777 => Err(Status::aborted("enough")),
            number => Ok(format!("{number} at {now}")),
        });
        Ok(numbers)
    }

    /// Counts in memory.
    async fn visit(&self, visits: &Mutex<BTreeMap<String, u64>>, name: String) -> Result<u64> {
        assert_ne!(name, "panic", "it was asked to");
        let mut visits = visits.lock().expect("no panic");
        let count = visits.entry(name).or_default();
        *count += 1;
        Ok(*count)
    }

    async fn add_twice(&self, cluster: &Cluster, name: String) -> Result<u64> {
        let one: u64 = cluster.call(NAME, "Add", name.clone()).await?;
        let two: u64 = cluster.call(NAME, "Add", name).await?;
        Ok(one + two)
    }

    fn add_one(&self, tx: &mut Transaction<'_>, name: String) -> Result<Total> {
        self.add(tx, name).map(|_| Total { total: 1 })
    }

    /// The same, which takes its time: meanwhile the lead may be lost.
    fn take_slowly(&self, tx: &mut Transaction<'_>, name: String) -> Result<u64> {
        std::thread::sleep(Duration::from_millis(20));
        self.take(tx, name)
    }

    fn taken(&self, view: &Snapshot<'_>, name: String) -> Result<u64> {
        Ok(self.counts.get(view, (&name, "taken"))?.unwrap_or_default())
    }

    fn misbehave(&self, tx: &mut Transaction<'_>, how: String) -> Result<u64> {
        self.counts.put(tx, (&how, "free"), &1);
        match how.as_str() {
            "panic" => panic!("it was asked to"),
            "stray" => self.counts.put(tx, ("elsewhere", "free"), &1),
            "sleep" => std::thread::sleep(WRITE_TIME_MAX + Duration::from_secs(2)),
            _ => {}
        }
        Ok(0)
    }

    fn get(&self, view: &Snapshot<'_>, name: String) -> Result<u64> {
        let mut total = 0;
        for row in self.counts.scan(view, (&name,)) {
            total += row?.1;
        }
        Ok(total)
    }

    fn total(&self, shard: &Snapshot<'_>, (): ()) -> Result<Total> {
        let mut total = 0;
        for row in self.counts.scan(shard, ()) {
            total += row?.1;
        }
        Ok(Total { total })
    }
}

pub(crate) fn service() -> Service<Counters> {
    let key = |name: &String| Partition::of::<String>("name", name);
    Service::new(NAME, &[], Counters::open)
        .write("Add", key, Counters::add)
        .write_each("AddEach", key, Counters::add_one)
        .write(
            "AddAll",
            move |names: &Names| key(names.names.first().expect("one")),
            Counters::add_all,
        )
        .divide(
            "AddAll",
            move |names: &Names| key(names.names.first().expect("one")),
            |names: &mut Names| &mut names.names,
            Total::combine,
        )
        .write("AddLater", key, Counters::add_later)
        .write("RefuseLater", key, Counters::refuse_later)
        .stream(
            "Numbers",
            |upto: &u64| Partition::of::<u64>("upto", upto),
            |counters, view, upto, replies| replies.send(Counters::numbers(counters, view, upto)?),
        )
        .route("Visit", key, false, |counters, memory, name| {
            Box::pin(Counters::visit(counters, memory, name))
        })
        .here("AddTwice", |counters, cluster, name| {
            Box::pin(Counters::add_twice(counters, cluster, name))
        })
        .write("Take", key, Counters::take)
        .write("TakeSlowly", key, Counters::take_slowly)
        .write("Misbehave", key, Counters::misbehave)
        .read("Get", key, Counters::get)
        .read("Taken", key, Counters::taken)
        .reduce("Total", Counters::total, |total: Total| total)
}

pub(crate) struct Member {
    pub(crate) node: Node,
    pub(crate) calls: Calls,
    pub(crate) folder: TempDir,
}

pub(crate) async fn open(join: &[&Node]) -> Member {
    Member::open(service(), tempfile::tempdir().expect("a folder"), join).await
}

impl Member {
    /// Opens a node with a service; the first one founds a cluster.
    pub(crate) async fn open(service: impl AnyService, folder: TempDir, join: &[&Node]) -> Self {
        Self::try_open(service, folder, join).await.expect("opens the services")
    }

    pub(crate) async fn try_open(
        service: impl AnyService,
        folder: TempDir,
        join: &[&Node],
    ) -> Result<Self, RequestError> {
        let services = Services::new([Arc::new(service) as Arc<dyn AnyService>]);
        let mut config = config(folder.path(), join);
        services.extend(&mut config);
        let node = Node::open(config).await.expect("opens");
        services.open(&node).await?;
        Ok(Self { calls: services.calls(node.clone()), node, folder })
    }
}

/// Opens nodes, and waits until every shard has as many replicas.
pub(crate) async fn cluster(count: usize) -> Vec<Member> {
    cluster_with(count, service).await
}

/// The same with another service.
pub(crate) async fn cluster_with<S: AnyService>(
    count: usize,
    service: impl Fn() -> S,
) -> Vec<Member> {
    let mut members: Vec<Member> = Vec::new();
    for _ in 0..count {
        let known: Vec<_> = members.iter().take(1).map(|member| &member.node).collect();
        let folder = tempfile::tempdir().expect("a folder");
        let member = Member::open(service(), folder, &known).await;
        members.push(member);
    }
    cluster::voting(&members[0].node, count).await;
    members
}

pub(crate) async fn shut_down(members: &[Member]) {
    cluster::shut_down(members.iter().map(|member| &member.node)).await;
}

pub(crate) async fn ask<A: Message + Default>(
    calls: &Calls,
    method: &str,
    name: &str,
    id: Option<RequestId>,
) -> Result<A, CallError> {
    let request = name.to_owned().encode_to_vec().into();
    let caller = Caller { id, ..Caller::default() };
    let reply: Bytes = calls.call((NAME, method), request, caller).await?;
    Ok(A::decode(reply).expect("a reply"))
}
