//! Subqueries, set operations and JSON arrays.

use serde_json::json;

use crate::support::{Engine, loaded, node, sql, text, wide_rows};

pub(crate) async fn tables() -> Engine {
    let node = node().await;
    let t = json!([[1, "x"], [1, "x"], [2, "y"], [], [], [4, "x"]]);
    let u = json!([[1, "x"], [2], [2, "y"], [], [2, "x"]]);
    for (name, rows) in [("t", t), ("u", u)] {
        let rows = rows.as_array().unwrap().iter().zip(1..);
        let rows = rows.map(|(row, id)| json!({ "id": id, "a": row[0], "s": row[1] }));
        loaded(&node, name, "id:integer a:integer s:text", rows).await;
    }
    let posts = [
        json!({ "id": 1, "tags": ["a", "b"], "nums": [9, 10], "cart": { "items": [{ "n": 2 }] } }),
        json!({ "id": 2, "tags": ["b", null, "c\\"], "nums": [1.5, true] }),
        json!({ "id": 3, "tags": [] }),
        json!({ "id": 4 }),
    ];
    loaded(&node, "posts", "id:integer tags:json nums:json", posts).await;
    sql(&node)
}

/// Checks the rows of queries, in any order, and reports all differences.
pub(crate) async fn check(sql: &Engine, cases: &[(&str, &str)]) {
    let mut wrong = Vec::new();
    for (query, expected) in cases {
        let found = text(sql, query).await.map(|rows| {
            let mut rows: Vec<_> = rows.split(' ').collect();
            rows.sort_unstable();
            rows.join(" ")
        });
        if found.as_deref() != Ok(expected) {
            wrong.push(format!("{query}\n  expected {expected}\n  found {found:?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Returns the queries of a file, and the results that follow them after `=>`.
pub(crate) fn recorded(file: &str) -> Vec<(&str, &str)> {
    let lines: Vec<_> = file.lines().filter(|it| !it.is_empty() && !it.starts_with("--")).collect();
    lines.chunks(2).map(|it| (it[0], it[1].strip_prefix("  =>").unwrap().trim())).collect()
}

#[tokio::test]
async fn subqueries_and_set_operations_have_their_recorded_answers() {
    check(&tables().await, &recorded(include_str!("forms.txt"))).await;
}

#[tokio::test]
async fn a_scalar_subquery_fails_only_where_several_rows_are_used() {
    let sql = tables().await;
    for query in [
        "select (select a from t where a = 1)",
        "select id from t where a = (select a from t where a is null)",
        "select (select id from u where u.a = t.a) from t",
        "select (select x from (select 1 x) l full join (select 2 y) r on x = y)",
    ] {
        let error = text(&sql, query).await.expect_err(query).to_string();
        assert!(error.contains("returned more than one row"), "{query}: {error}");
    }
    let cases = [
        ("select (select a from t where _key = '000002')", "2"),
        ("select count(*) from (select (select a from t) x)", "1"),
        ("select id from t where a = 1 and id = (select id from u where u.a = t.a)", "1"),
        ("select sum(case when a = 1 then (select id from u where u.a = t.a) end) from t", "2"),
    ];
    check(&sql, &cases).await;
}

/// Rejected queries, each with a part of the advice, the rewritten query and its rows.
const REWRITES: [(&str, &str, &str, &str); 4] = [
    (
        "select max(x) from posts, unnest(nums) u(x)",
        "json_int_array",
        "select max(x) from posts, unnest(json_int_array(nums, '')) u(x)",
        "10",
    ),
    (
        "select id from t where 3 in (select count(*) from u where a = t.a group by rollup(s))",
        "for all rows in a WITH clause",
        "with w as (select a, count(*) n from u group by a, rollup(s))
         select id from t where 3 in (select n from w where a = t.a)",
        "3",
    ),
    (
        "select count(*) from t left join u on t.id + u.id in (select a from t)",
        "with an inner join",
        "with w as (select t.id from t join u on t.id + u.id in (select a from t))
         select count(*) from t left join w on w.id = t.id",
        "7",
    ),
    (
        "select unnest(s) from t",
        "json_text_array",
        "select unnest(json_text_array(s, '')) from t",
        "",
    ),
];

#[tokio::test]
async fn the_rewrite_that_an_error_suggests_works() {
    let sql = tables().await;
    for (query, advice, rewrite, expected) in REWRITES {
        let error = text(&sql, query).await.expect_err(query).to_string();
        assert!(error.contains(advice), "{query}: {error}");
        check(&sql, &[(rewrite, expected)]).await;
    }
}

#[tokio::test]
async fn nested_subqueries_cannot_multiply_a_plan_without_limit() {
    let query = |step: &str| {
        let step = |n: usize| format!(", w{n} as ({})", step.replace('?', &format!("w{}", n - 1)));
        let steps = (1..=7).map(step);
        format!("with w0 as (select id from t){} select max(id) from w7", steps.collect::<String>())
    };
    let sql = tables().await;
    let nested = query("select (select count(*) from u where u.id <= x.id) id from ? x");
    let error = text(&sql, &nested).await.unwrap_err();
    assert!(error.to_string().contains("joins with GROUP BY"), "{error}");
    let joined = query("select count(*) id from ? x join u on u.id <= x.id group by x.id");
    check(&sql, &[(&joined, "5")]).await;
}

#[tokio::test]
async fn json_arrays_can_be_searched_and_unnested() {
    let cases = [
        ("select id, unnest(tags) from posts", "1,a 1,b 2, 2,b 2,c\\"),
        ("select id from posts, unnest(tags) as u(tag) where tag = 'b'", "1 2"),
        ("select id, g from posts left join unnest(tags) u(g) on g = 'a'", "1,a 2, 3, 4,"),
        ("select id from posts where exists (select 1 from unnest(tags) u(g) where g > 'b')", "2"),
        ("select id from posts where array_has(tags, 'a')", "1"),
        ("select id from posts p where array_has(p.tags, 'b') and 'a' = any(tags)", "1"),
        ("select id from posts where array_has_all(tags, ['b', 'a'])", "1"),
        ("select array_has(nums, 10), array_has(nums, 1) from posts where id = 1", "true,false"),
        ("select 'a' <> all(tags), 'c' <> all(tags) from posts where id = 1", "false,true"),
        (
            "select tags ->> 0, array_element(p.tags, 2), cardinality(nums) from posts p where id = 1",
            "a,b,2",
        ),
        ("select tags[1] from posts where id = 1", r#""""b""""#),
        ("select id, array_length(tags) from posts", "1,2 2,3 3,0 4,"),
        ("select max(array_max(json_int_array(nums, ''))) from posts", "10"),
        ("select id, unnest(json_float_array(_value, 'nums')) from posts", "1,10 1,9 2, 2,1.5"),
        ("select id from posts where array_has(json_bool_array(nums, ''), true)", "2"),
        ("select json_int(unnest(json_text_array(_value, 'cart.items')), 'n') from posts", "2"),
        (
            "select (json_int_array('[[1], [2]]', '1'))[1], json_int_array('[1,', '') is null",
            "2,true",
        ),
    ];
    check(&tables().await, &cases).await;
}

#[tokio::test]
async fn a_json_array_with_too_many_items_is_rejected() {
    let sql = wide_rows(1, 256 << 20).await;
    let document = "rpad('[' || left(_key, 1), 12000000, ',1') || ']'";
    assert_eq!(
        text(&sql, &format!("select octet_length({document}) from t")).await.unwrap(),
        "12000001"
    );
    let found = text(&sql, &format!("select (json_int_array({document}, ''))[1] from t")).await;
    assert_eq!(found.unwrap_err().state().as_str(), "54000");
}

#[tokio::test]
async fn dollar_signs_and_brackets_in_a_path_are_parts_of_names() {
    let cases = [
        (r#"select json_int('{"$": {"id": 7}}', '$.id')"#, "7"),
        (r#"select json_int('{"a[0]": 7}', 'a[0]')"#, "7"),
    ];
    check(&sql(&node().await), &cases).await;
}
