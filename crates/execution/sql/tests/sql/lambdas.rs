//! Higher-order functions.

use serde_json::json;

use crate::support::{filled, flight_options, flights, node, rows, sql};

#[tokio::test]
async fn lambdas_extend_to_the_end_of_their_argument_and_can_use_columns() {
    let node = node().await;
    filled(&node, "flights", flight_options(), &flights(3)).await;
    let sql = sql(&node);
    for (expression, expected) in [
        ("array_transform([1, 2], x -> x * 2 + 1)", json!([3, 5])),
        ("list_transform([1, 2], (x) -> x + flight)", json!([3, 4])),
        ("array_filter([1, 2, 3, null], x -> x > 1 and x <> 3 or x is null)", json!([2, null])),
        ("array_filter(['a', 'b'], x -> not x in ('a', origin))", json!(["b"])),
        ("array_transform(['a'], x -> x || '->' || flight)", json!(["a->2"])),
        ("array_any_match([1, 5], x -> x between 4 and 6)", json!(true)),
        ("array_first([1, 5, 6], x -> x > flight)", json!(5)),
        ("array_transform([1, 2], x -> array_transform([10], y -> x + y))", json!([[11], [12]])),
        ("array_transform([crew], x -> x ->> 'lead' || '!')", json!(["p2!"])),
        ("array_transform([crew], x -> x -> 'pilots')", json!(["2"])),
        ("array_transform([crew], x -> upper(x -> 'lead'))", json!(["\"P2\""])),
        ("array_transform([crew -> 'pilots'], x -> x || crew ->> 'lead')", json!(["2p2"])),
    ] {
        let query = format!("select {expression} as lambda from flights where flight = 2");
        assert_eq!(rows(&sql, &query).await, [json!({ "lambda": expected })], "{expression}");
        rows(&sql, &format!("explain {query}")).await;
    }
}
