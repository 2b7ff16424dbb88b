//! Short queries that expand, and long statements, cost no more than their size.

use std::time::Duration;

use breccia_postgres_values::Value;
use breccia_testkit::waiting::wait_until;
use tokio::time::timeout;

use crate::cluster::{Client, node};

/// Returns a client whose queries use the analytical engine, after it has run some statements.
async fn analytical(setup: &[&str]) -> Client {
    let mut client = Client::new(&node().await);
    client.options.is_analytical = true;
    for sql in setup {
        client.run(sql).await.unwrap();
    }
    client
}

async fn expect(client: &Client, cases: impl IntoIterator<Item = (String, &str)>) {
    let mut wrong = Vec::new();
    for (sql, expected) in cases {
        let found = client.run(&sql).await.unwrap_or_else(|error| error.to_string());
        if found != expected {
            let end = &sql[sql.len().saturating_sub(120)..];
            wrong.push(format!("{sql:.60} … {end}\nfound {found:.300} instead of {expected}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}

fn list(count: usize, separator: &str, item: impl Fn(usize) -> String) -> String {
    Vec::from_iter((0..count).map(item)).join(separator)
}

/// Returns a chain of `with` queries, in which `@` stands for the previous one.
fn chain(steps: usize, step: &str, last: &str) -> String {
    let reading = |query: &str, at: usize| query.replace('@', &format!("a{at}"));
    let steps_text = list(steps, ", ", |at| format!("a{} as ({})", at + 1, reading(step, at)));
    format!("select * from (with a0 as (select n from k), {steps_text} {}) s", reading(last, steps))
}

const TWO_ROWS: [&str; 2] =
    ["create table k (id int primary key, n int)", "insert into k values (1, 1), (2, null)"];
const DOUBLING: &str = "select case when n > 0 then n end n from @";
const FILTERED: &str = "select * from @ where n > 0";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn chains_that_double_an_expression_have_answers() {
    let steps = [
        DOUBLING,
        "select coalesce(n, n) n from @",
        "select n + n - n n from @ where n < 5",
        "select case when n > 0 then n end n from @ group by 1",
        "select case when a.n > 0 then a.n end n from @ a join k on a.n = k.id",
    ];
    let readers = [
        "select * from @ order by n limit 1",
        "select a.n from k left join @ a on a.n = k.n and a.n > 0 where k.id = 1",
        "select a.n from @ a left join k on k.id = a.n order by a.n limit 1",
    ];
    let nested =
        format!("select {}n{} from k where id = 1", "coalesce(".repeat(40), ", id)".repeat(40));
    let steps = steps.map(|step| chain(28, step, FILTERED));
    let readers = readers.map(|reader| chain(28, DOUBLING, reader));
    let queries = steps.into_iter().chain(readers).chain([nested]);
    expect(&analytical(&TWO_ROWS).await, queries.map(|sql| (sql, "1"))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn chains_that_read_each_step_twice_have_answers_in_both_executors() {
    let mut client = analytical(&TWO_ROWS).await;
    let steps = [
        "select a.n from @ a join @ b using (n)",
        "select n from @ union select n from @",
        "select n from @ where n in (select n from @)",
    ];
    for is_analytical in [true, false] {
        client.options.is_analytical = is_analytical;
        expect(&client, steps.map(|step| (chain(25, step, FILTERED), "1"))).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_chain_runs_until_its_plan_is_too_deep() {
    let client = analytical(&TWO_ROWS).await;
    let grouping = "select max(n) + 1 n from @";
    let deep = "select distinct max(n) over () n from @ where n > 0 group by n order by 1 limit 5";
    let cases = [(chain(90, grouping, FILTERED), "91"), (chain(40, deep, FILTERED), "1")];
    expect(&client, cases).await;
    let error = client.run(&chain(70, deep, FILTERED)).await.unwrap_err();
    assert_eq!(error.state().as_str(), "54001");
    assert!(error.message().contains("levels of operators"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_condition_on_the_key_passes_a_projection_that_holds_back_another() {
    let client = analytical(&TWO_ROWS).await;
    let sum = list(150, ", ", |_| "n".to_owned());
    let tests = list(5, " or ", |at| format!("m > {at} and m < {}", at + 2));
    let sql =
        format!("select m from (select id, coalesce({sum}) m from k) s where ({tests}) and id = 1");
    assert_eq!(client.answer(&sql).await, "1");
    let plan = client.explain(&sql).await;
    assert!(plan.contains("Key Ranges: 1"), "{plan}");
}

const ROWS: [&str; 2] = [
    "create table t (id int primary key, n int, s varchar(20))",
    "insert into t select g, nullif(g, 7), 's' || g from generate_series(1, 2000) g",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_lists_select_and_change_rows() {
    let mut client = analytical(&ROWS).await;
    let even = list(100_000, ", ", |at| (200_000 - 2 * at).to_string());
    let texts = list(30_000, ", ", |at| format!("'s{}'", 4 * at));
    let halves = list(20_000, ", ", |at| (100_000 + at).to_string());
    let count = |filter: String| format!("select count(*) from t where {filter}");
    let cases = [
        (count(format!("id = any (array[{even}])")), "1000"),
        (count(format!("n not in ({even})")), "999"),
        (count(format!("(s in ({texts}, null)) is null")), "1500"),
        (count(format!("n in ({halves}, 5) and id in ({halves}, 5, 6)")), "1"),
        (format!("update t set n = 0 where s in ({texts})"), "UPDATE 500"),
    ];
    expect(&client, cases).await;
    client.options.is_analytical = false;
    client.parameters = [Value::Array((1..=100_000).map(Value::Int).collect())].into();
    expect(&client, [("delete from t where n = any ($1)".to_owned(), "DELETE 1499")]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bulk_updates_give_each_row_its_own_value() {
    let mut client = analytical(&ROWS).await;
    client.options.is_analytical = false;
    let keys = list(10_000, ", ", |id| id.to_string());
    let numbers = list(10_000, " ", |id| format!("when (t.id = {id}) then {}", 2 * id));
    let texts = list(10_000, " ", |id| format!("when (t.id = {id}) then 'x{id}'"));
    let rows = list(20_000, ", ", |id| format!("({id}, {}, 'y{id}')", 3 * id));
    let short = list(100, " ", |at| format!("when {} then {at}", at % 80));
    let cases = [
        (
            format!(
                "update t set n = (case {numbers} else null end)::integer, \
                 s = (case {texts} else null end)::varchar(20) where t.id in ({keys})"
            ),
            "UPDATE 2000",
        ),
        ("select count(*) from t where n = 2 * id and s = 'x' || id".to_owned(), "2000"),
        (
            format!(
                "update t set n = v.n, s = v.s from (values {rows}) v(id, n, s) where t.id = v.id"
            ),
            "UPDATE 2000",
        ),
        ("select count(*) from t where n = 3 * id and s = 'y' || id".to_owned(), "2000"),
    ];
    expect(&client, cases).await;
    client.options.is_analytical = true;
    // The first of equal branches wins, and a null or an unlisted value reaches the later ones.
    let case =
        format!("case nullif(id, 2) + 0 {short} when 1 + id then 0 when 90 then -id else -1 end");
    let sql = format!("select {case} from t where id in (1, 2, 79, 80, 90) order by id");
    expect(&client, [(sql, "1; -1; 79; -1; -90")]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_insert_may_have_many_rows_or_a_long_literal() {
    let client = analytical(&["create table t (id int primary key, s text)"]).await;
    let rows = list(50_000, ", ", |id| format!("({id}, 'row {id}')"));
    let long = "x".repeat(3 << 20);
    let cases = [
        (format!("insert into t values {rows}"), "INSERT 0 50000"),
        (format!("insert into t values (-1, '{long}')"), "INSERT 0 1"),
        (format!("select id from t where s = '{long}'"), "-1"),
    ];
    expect(&client, cases).await;
}

/// Without the cancellation, the window would keep a thread busy for many minutes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_window_over_sorted_rows_stops_when_its_query_is_dropped() {
    let client = analytical(&[
        "create table t (id int primary key)",
        "insert into t select g from generate_series(1, 40000) g",
    ])
    .await;
    let frame = "over (order by id % 97, id rows between 20000 preceding and 20000 following)";
    let medians = list(8, " + ", |at| format!("median(id + {at}) {frame}"));
    let sql = format!("select sum(m) from (select {medians} m from t) s");
    assert!(timeout(Duration::from_secs(3), client.run(&sql)).await.is_err());
    let is_freed = async || client.node.reductions().held_snapshots() == 0;
    wait_until("the query has released its snapshots", is_freed).await;
}
