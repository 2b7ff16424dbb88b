//! Single calls: what they see, count and refuse.

use std::sync::Arc;
use std::time::{Duration, Instant};

use breccia_shard::reduce::Operands;
use breccia_testkit::waiting::wait_until;
use breccia_toolkit::{CallError, Partition};
use breccia_types::reduce::{Input, Scope};
use breccia_types::{RequestError, RequestId, TableOptions};
use bytes::Bytes;

use crate::support::{Member, NAME, Total, ask, open, service};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_see_what_was_written_before_them_and_a_refused_one_writes_nothing() {
    let member = open(&[]).await;
    let calls = &member.calls;
    let adding = (0..200).map(|_| ask::<u64>(calls, "Add", "a", None));
    let mut counts: Vec<u64> = futures::future::try_join_all(adding).await.expect("adds");
    counts.sort_unstable();
    assert_eq!(counts, (1..=200).collect::<Vec<_>>(), "each saw the one before it");
    let taking = (0..250).map(|_| ask::<u64>(calls, "Take", "a", None));
    let taken = futures::future::join_all(taking).await;
    assert_eq!(taken.iter().filter(|taken| taken.is_ok()).count(), 200);
    let refused = taken.into_iter().find_map(Result::err).expect("some found none");
    assert!(
        matches!(&refused, CallError::Refused(s) if s.message() == "none is free"),
        "{refused}"
    );
    assert_eq!(ask::<u64>(calls, "Get", "a", None).await.expect("reads"), 200);
    assert_eq!(ask::<Total>(calls, "Total", "", None).await.expect("reduces").total, 200);
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_named_call_counts_once_and_another_one_of_its_name_is_refused() {
    let member = open(&[]).await;
    let id = Some(RequestId::named(b"mine"));
    for _ in 0..3 {
        assert_eq!(ask::<u64>(&member.calls, "Add", "a", id).await.expect("adds"), 1);
    }
    assert_eq!(ask::<u64>(&member.calls, "Add", "b", id).await.expect("another key"), 1);
    assert_eq!(ask::<u64>(&member.calls, "Take", "a", id).await.expect("another method"), 1);
    let both = [ask::<u64>(&member.calls, "Add", "c", id), ask(&member.calls, "Add", "c", id)];
    let both = futures::future::try_join_all(both).await.expect("adds");
    assert_eq!(both, [1, 1]);
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_function_that_misbehaves_fails_its_call_and_no_other() {
    let member = open(&[]).await;
    let begun = Instant::now();
    // A lane whose log is not known yet cannot say that a call was not done. That of others is of
    // no account.
    assert_eq!(ask::<u64>(&member.calls, "Add", "sleep", None).await.expect("adds"), 1);
    for (how, expected) in [
        ("panic", "the function panicked: it was asked to"),
        ("stray", r#"the call has the key "stray", but accessed "elsewhere/free" in "counts""#),
        ("sleep", "the function ran for more than 10s"),
    ] {
        let asked = Instant::now();
        let others = (0..100).map(async |number| {
            let name = format!("{how}-{number}");
            let count = ask::<u64>(&member.calls, "Add", &name, None).await;
            (count.expect("adds"), asked.elapsed())
        });
        let (failed, beside, others) = tokio::join!(
            ask::<u64>(&member.calls, "Misbehave", how, None),
            ask::<u64>(&member.calls, "Add", how, None),
            futures::future::join_all(others),
        );
        let waited = others.iter().map(|(_, waited)| *waited).max().expect("some");
        assert!(waited < Duration::from_secs(5), "{how} held others up for {waited:?}");
        assert!(others.iter().all(|(count, _)| *count == 1), "{others:?}");
        let failed = failed.expect_err("it misbehaves").to_string();
        assert!(failed.contains(expected), "{failed}");
        let before = u64::from(how == "sleep");
        assert_eq!(beside.expect("adds"), before + 1, "nothing of {how} was written");
    }
    assert!(begun.elapsed() < Duration::from_secs(20));
    let unknown = ask::<u64>(&member.calls, "Vanish", "a", None).await;
    assert!(matches!(unknown, Err(CallError::Unknown { .. })));
    let empty = ask::<u64>(&member.calls, "Add", "", None).await.expect_err("no key").to_string();
    assert_eq!(empty, "name must not be empty, because it is part of the partition key");
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_its_functions_write_the_tables_of_a_service_and_names_are_not_shared() {
    let member = open(&[]).await;
    let node = &member.node;
    let table = node.table("counts").await.expect("the table");
    let written = node.write(&table, table.put("k".into(), "v".into()), None).await;
    let written = written.expect_err("refused").to_string();
    assert!(written.contains("belongs to the service test.Counters"), "{written}");
    node.create_table("mine", TableOptions::default()).await.expect("creates");
    for (service, name, expected) in [
        (
            "test.Other",
            "counts",
            "belongs to test.Counters, but test.Other declares a table of the same name",
        ),
        ("test.Other", "mine", "belongs to no service"),
        (
            NAME,
            "counts",
            r#""counts" is plain, partitioned by before:0x00, but test.Counters declares it as"#,
        ),
    ] {
        let refused = node.services().service_table(service, name, &TableOptions::default()).await;
        let refused = refused.expect_err("refused").to_string();
        assert!(refused.contains(expected), "{refused}");
    }
    // What is dropped stays so until the next start.
    node.services().drop_service_table(NAME, "counts").await.expect("drops");
    let late = ask::<u64>(&member.calls, "Add", "a", None).await;
    assert!(matches!(late, Err(CallError::Node(RequestError::TableDropped { .. }))), "{late:?}");
    let late = ask::<u64>(&member.calls, "Get", "a", None).await;
    assert!(matches!(late, Err(CallError::Node(RequestError::TableDropped { .. }))), "{late:?}");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn people_read_and_name_the_rows_of_services_as_text() {
    let member = open(&[]).await;
    for name in ["a", "a", "b"] {
        ask::<u64>(&member.calls, "Add", name, None).await.expect("adds");
    }
    let node = &member.node;
    let table = node.table("counts").await.expect("the table");
    let row = node.get(&table, b"a/free").await.expect("reads").expect("a row");
    let shown = node.row_formats().show(&table, row.clone());
    assert_eq!((shown.key.as_ref(), shown.value.as_ref()), (&b"a/free"[..], &b"2"[..]));
    assert_eq!(node.get(&table, &row.key).await.expect("reads").as_ref(), Some(&row));
    let keys = ["b/free", "a/free", "a"].map(Bytes::from);
    let found = node.multi_get(&table, &keys).await.expect("reads");
    let found: Vec<_> = found.into_iter().map(|row| row.is_some()).collect();
    assert_eq!(found, [true, true, false]);
    let sum = Operands { monoid: "sum:i64".parse().expect("a monoid"), input: Input::Value };
    let reduced = node.reduce_with(&table, &sum, &Scope::default(), &Arc::default()).await;
    let state = reduced.expect("reduces").0.expect("rows");
    assert_eq!(sum.monoid.present(&state).expect("a sum").to_string(), "3");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn functions_answer_from_memory_and_call_each_other() {
    let member = open(&[]).await;
    let calls = &member.calls;
    for count in 1..=3 {
        assert_eq!(ask::<u64>(calls, "Visit", "a", None).await.expect("counts"), count);
    }
    assert_eq!(ask::<u64>(calls, "Visit", "b", None).await.expect("counts"), 1);
    let failed = ask::<u64>(calls, "Visit", "panic", None).await.expect_err("it panics");
    assert!(failed.to_string().contains("the function panicked"), "{failed}");
    assert_eq!(ask::<u64>(calls, "Visit", "a", None).await.expect("counts"), 4);
    assert_eq!(ask::<u64>(calls, "AddTwice", "a", None).await.expect("adds"), 3);
    let refused = ask::<u64>(calls, "AddTwice", "", None).await.expect_err("no key");
    let empty = "name must not be empty";
    assert!(matches!(&refused, CallError::Refused(s) if s.message().starts_with(empty)));
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_name_serves_scheduled_calls_but_not_clients() {
    let key = |name: &String| Partition::of::<String>("name", name);
    let renamed =
        service().formerly("Add", "Increment").write("Old", key, |_, tx, name: String| {
            tx.after(Duration::ZERO).call(NAME, "Increment", &name);
            Ok(0_u64)
        });
    let member = Member::open(renamed, tempfile::tempdir().expect("a folder"), &[]).await;
    let calls = &member.calls;
    let unknown = ask::<u64>(calls, "Increment", "a", None).await;
    assert!(matches!(unknown, Err(CallError::Unknown { .. })), "{unknown:?}");
    ask::<u64>(calls, "Old", "a", None).await.expect("schedules");
    let has_run = async || ask::<u64>(calls, "Get", "a", None).await.expect("reads") == 1;
    wait_until("the successor has run", has_run).await;
    member.node.shutdown().await;
}

#[test]
#[should_panic(expected = "test.Counters has no method Ad: add the method first")]
fn an_option_for_a_misspelled_method_is_not_ignored() {
    let _ = service().internal("Ad");
}
