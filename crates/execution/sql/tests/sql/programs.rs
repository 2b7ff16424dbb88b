//! The expressions that the engine leaves to programs, over many rows.

use serde_json::json;

use crate::support::{loaded, node, sql, text};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_function_of_a_column_with_repeated_values_has_the_result_of_each_row() {
    let node = node().await;
    let row = |n: i64| json!({ "n": (n % 10 > 0).then_some(n % 4), "s": (["a", "é"][usize::from(n < 500)]) });
    loaded(&node, "t", "n:integer s:text", (0..2_000).map(row)).await;
    let sql = sql(&node);
    for (query, expected) in [
        (
            "select concat('x', n) as c, count(*) from t group by c order by c",
            "x,200 x0,400 x1,500 x2,400 x3,500",
        ),
        ("select upper(s) as u, count(*) from t group by u order by u", "A,1500 É,500"),
        ("select sum(length(repeat(s, 1000))) from t", "2000000"),
        ("select count(distinct concat(n, random())) from t", "2000"),
    ] {
        assert_eq!(text(&sql, query).await.as_deref(), Ok(expected), "{query}");
    }
    let failed = text(&sql, "select max((1 / n)::text) from t").await.unwrap_err();
    assert!(failed.to_string().contains("division by zero"), "{failed}");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_expression_over_a_correlated_total_reads_the_outer_rows_once() {
    let node = node().await;
    let row = |n: i64| json!({ "g": n % 3, "n": n % 3 * n });
    loaded(&node, "t", "g:integer n:integer", (0..6).map(row)).await;
    let sql = sql(&node);
    // The sum of group 0 is zero, but no outer row asks for that group.
    let query = |target: &str| {
        format!(
            "with unused as (select median(1)) select (select {target} from t b \
             where b.g = a.g and b.n < 4) from t a where a.n in (1, 4) order by a.g, a.n"
        )
    };
    for (target, expected) in [
        ("70 / sum(b.n)::int", "70 70 null"),
        ("count(*) + a.g", "2 2 2"),
        ("coalesce(max(b.n), -1)", "1 1 -1"),
    ] {
        assert_eq!(text(&sql, &query(target)).await.as_deref(), Ok(expected), "{target}");
        let plan = text(&sql, &format!("explain {}", query(target))).await.unwrap();
        assert_eq!(plan.matches("Scan on t a").count(), 1, "{plan}");
    }
    let repeated = "with unused as (select median(1)) select bool_and((select count(*) = count(*) \
                    from t b where b.g = a.g and random() < 0.5)) from t a";
    assert_eq!(text(&sql, repeated).await.as_deref(), Ok("true"));
    node.shutdown().await;
}
