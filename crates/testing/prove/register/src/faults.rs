//! A service whose methods block, spin, panic or crash on request, to test their isolation.

use std::hint::black_box;
use std::time::{Duration, Instant};

use breccia::{Combine, Partition, Result, Service, Status};

const SERVICE: &str = "prove.Faults";

/// The request of every method.
#[derive(Clone, PartialEq, prost::Message)]
struct Mistake {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    fault: String,
    /// How long to block or spin; 0 means forever.
    #[prost(uint64, tag = "3")]
    millis: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Nothing {}

impl Combine for Nothing {
    fn combine(self, _: Self) -> Self {
        self
    }
}

pub(crate) fn service() -> Service<()> {
    let key = |mistake: &Mistake| Partition::of::<String>("key", &mistake.key);
    Service::new(SERVICE, &[], |_| ())
        .write("Write", key, |(), _, mistake| mistake.make())
        .read("Read", key, |(), _, mistake| mistake.make())
        .stream("Stream", key, |(), _, mistake, replies| replies.send([mistake.make()]))
        .reduce("Reduce", |(), _, mistake: Mistake| mistake.make(), |nothing| nothing)
        .route("Route", key, true, |(), (): &(), mistake| Box::pin(async move { mistake.make() }))
        .here("Here", |(), _, mistake: Mistake| Box::pin(async move { mistake.make() }))
        .here("Spawn", |(), _, mistake: Mistake| Box::pin(mistake.make_in_task()))
        .effect("Effect", |(), _, mistake: Mistake| Box::pin(async move { mistake.make() }))
        .write("Receive", key, |(), _, mistake| mistake.make())
        .internal("Receive")
        .write("Send", key, |(), tx, mistake| {
            tx.send().call(SERVICE, "Receive", &mistake);
            Ok(())
        })
        .write("Cause", key, |(), tx, mistake| {
            tx.send().call(SERVICE, "Effect", &mistake);
            Ok(())
        })
}

impl Mistake {
    async fn make_in_task(self) -> Result<Nothing> {
        let task = tokio::spawn(async move { self.make() });
        task.await.map_err(|error| Status::internal(error.to_string()))?
    }

    #[allow(clippy::panic, reason = "the caller asks for it")]
    fn make(&self) -> Result<Nothing> {
        let time =
            if self.millis == 0 { Duration::MAX } else { Duration::from_millis(self.millis) };
        let begun = Instant::now();
        match self.fault.as_str() {
            "none" => {}
            "block" => std::thread::sleep(time),
            "spin" => while begun.elapsed() < time {},
            "panic" => panic!("the caller asked for a panic"),
            "recurse" => recurse(|| ()),
            "recurse-allocating" => recurse(|| String::with_capacity(100)),
            "recurse-logging" => recurse(|| eprint!("{}", black_box(""))),
            "abort" => std::process::abort(),
            "exit" => std::process::exit(1),
            // SAFETY: This is unsound on purpose. The first page is never mapped, so the write
            // traps.
            "segfault" => unsafe { std::ptr::dangling_mut::<u8>().write_volatile(1) },
            other => return Err(Status::invalid_argument(format!("unknown fault {other:?}"))),
        }
        Ok(Nothing {})
    }
}

fn recurse<T>(step: fn() -> T) {
    let kept = black_box(step());
    if black_box(true) {
        recurse(step);
    }
    black_box(&kept);
}
