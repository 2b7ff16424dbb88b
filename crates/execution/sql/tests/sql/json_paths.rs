//! JSONPath in the `json_` functions, and the errors of other paths.

use crate::forms::{check, tables};
use crate::support::text;

#[tokio::test]
async fn a_path_may_start_with_a_dollar_unless_a_member_has_that_name() {
    let cases = [
        ("select json_text(tags, '$[0]') from posts where id < 3", "a b"),
        ("select sum(json_int(_value, '$.cart.items[0].n')) from posts", "2"),
        ("select array_max(json_int_array(_value, '$.nums')) from posts where id = 1", "10"),
        (
            r#"select json_int(d, '$.a') from (values ('{"a":1}'), ('{"a":1,"$":{"a":2}}')) v(d)"#,
            "1 2",
        ),
        (r#"select json_int('{"$ref":1}', '$ref'), '{"$ref":2}'::text ->> '$ref'"#, "1,2"),
        (r#"select json_text('{"a":{}}', '$.a') is null, 'XL'::text ->> 'a' is null"#, "true,true"),
        ("select (tags ->> 0) || '-' || (tags ->> 1) from posts where id = 1", "a-b"),
        ("select i ->> 'n' from posts, unnest(_value -> 'cart' -> 'items') u(i)", "2"),
    ];
    check(&tables().await, &cases).await;
}

#[tokio::test]
async fn a_path_with_a_wildcard_is_rejected_with_a_remedy() {
    let sql = tables().await;
    for (expression, remedy) in
        [("_value ->> '$[*]'", "json_text_array"), ("json_text(tags, '$.a[*]')", "json_text_array")]
    {
        let result = text(&sql, &format!("select {expression} from posts")).await;
        let error = result.expect_err(expression).to_string();
        assert!(error.contains(remedy), "{expression}: {error}");
    }
}
