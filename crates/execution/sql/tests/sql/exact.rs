//! Sums and averages of floats have one result, however the rows are divided and ordered.

use breccia_node::Node;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use crate::support::{disk_config, loaded, node, sql, text};

const SUMS: &str = "sum(x), avg(x), sum(distinct x), avg(distinct y), sum(x) filter (where y > 0)";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sums_do_not_depend_on_the_shards_or_on_the_order_of_the_rows() {
    let mut dice = StdRng::seed_from_u64(1);
    let mut row = |number: i32| {
        let x = dice.random_range(-1.0..1.0) * 10_f64.powi(dice.random_range(-9..9));
        json!({ "g": number % 3, "x": x, "y": (number % 7 > 0).then(|| x / 3.0 + 0.1) })
    };
    let mut rows: Vec<_> = (0..600).map(&mut row).collect();
    let queries = [
        format!("select {SUMS} from t"),
        format!("select {SUMS} from t group by g order by g"),
        "select distinct g, sum(x) over (partition by g) from t order by g".to_owned(),
    ];
    let mut first = None;
    for shards in [1, 3, 8] {
        let data = tempfile::tempdir().unwrap();
        let node = Node::open(disk_config(data.path(), shards)).await.unwrap();
        rows.shuffle(&mut dice);
        loaded(&node, "t", "g:integer x:float y:float", &rows).await;
        let mut results = Vec::new();
        for query in &queries {
            results.push(text(&sql(&node), query).await.unwrap());
        }
        assert_eq!(*first.get_or_insert_with(|| results.clone()), results);
        node.shutdown().await;
    }
}

#[tokio::test]
async fn results_are_rounded_once_and_are_null_where_they_are_undefined() {
    let sql = sql(&node().await);
    let points = "(values (1::float8, 3::float8), (2, 5), (3, 7), (9, null)) v(x, y)";
    for (query, expected) in [
        ("select sum(x::float8) from (values (1e100), (0.5), (-1e100)) v(x)".to_owned(), "0.5"),
        ("select sum(0.1::float8) from generate_series(1, 10)".to_owned(), "1"),
        ("select var_samp(1e15::float8 + n) from generate_series(0, 2) n".to_owned(), "1"),
        (
            "select sum(x::float8) over (order by n rows 1 preceding) \
             from (values (1, 1e100), (2, 1.0), (3, 2.0)) v(n, x)"
                .to_owned(),
            "1e+100 1e+100 3",
        ),
        (
            format!(
                "select regr_slope(y, x), regr_intercept(y, x), regr_r2(y, x), regr_avgx(y, x), \
                 regr_sxx(y, x), regr_syy(y, x), covar_samp(y, x) from {points}"
            ),
            "2,1,1,2,2,8,2",
        ),
        (
            format!(
                "select var_samp(x), var_pop(x), corr(y, x), regr_slope(y, x) from {points} \
                 where x = 1"
            ),
            ",0,,",
        ),
        (format!("select sum(x), avg(x), stddev_pop(x) from {points} where x > 9"), ",,"),
    ] {
        assert_eq!(text(&sql, &query).await.as_deref(), Ok(expected), "{query}");
    }
}
