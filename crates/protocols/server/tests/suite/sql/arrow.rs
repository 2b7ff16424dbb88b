//! The types and values of results in Arrow.

use arrow_cast::display::array_value_to_string;
use arrow_ipc::reader::StreamReader;
use serde_json::json;

use super::{STREAMS, cases, send, start};

const ARROW: &str = STREAMS[2];

/// Expressions over the first row of `t`, their types in Arrow, and their values.
const COLUMNS: &str = r#"
    1::smallint                 | Int64                  | 1
    count(*)                    | Int64                  | 1
    share                       | Float64                | 0.30000000000000004
    0.5::real                   | Float32                | 0.5
    n = 1                       | Boolean                | true
    name                        | Utf8                   | Acme
    due                         | Date32                 | 2026-03-02
    due + time '10:30'          | Timestamp(µs)          | 2026-03-02T10:30:00
    null::timestamptz           | Timestamp(µs, "UTC")   |
    '\x00ff'::bytea             | Binary                 | 00ff
    '{"a":  1}'::jsonb          | Utf8                   | {"a": 1}
    price                       | Decimal128(22, 2)      | 2.50
    sum(price)                  | Decimal128(38, 2)      | 2.50
    sum(n)                      | Decimal128(38, 0)      | 1
    price + 0.125               | Decimal128(38, 3)      | 2.625
    price * price               | Decimal128(38, 4)      | 6.2500
    round(price / 3, 1)         | Decimal128(38, 1)      | 0.8
    price / 2                   | Decimal256(76, 38)     | 1.25000000000000000000000000000000000000
    -avg(n)                     | Decimal256(76, 38)     | -1.00000000000000000000000000000000000000
    array[n, null, 3]           | List(Int64)            | [1, , 3]
    array[name, 'b']            | List(Utf8)             | [Acme, b]
    '{}'::date[]                | List(Date32)           | []
    null::int[]                 | List(Int64)            |
"#;

#[tokio::test(flavor = "multi_thread")]
async fn each_type_has_an_arrow_type_that_holds_its_values_exactly() {
    let server = start().await;
    let mut wrong = Vec::new();
    for [expression, data_type, value] in cases(COLUMNS) {
        let group = "group by n, name, price, share, due";
        let sql = format!("select {expression} from t where _key = '1' {group}");
        let response = send(&server, ARROW, json!({ "sql": sql })).await;
        assert_eq!(response.status, 200, "{sql}: {}", response.text());
        let mut batches = StreamReader::try_new(&response.body[..], None).expect("a schema");
        let batch = batches.next().expect("a batch").expect("is valid");
        assert!(batch.num_rows() == 1 && batches.next().is_none(), "{sql}");
        let column = batch.column(0);
        let found = [
            column.data_type().to_string(),
            match column.is_null(0) {
                true => String::new(),
                false => array_value_to_string(column, 0).expect("a text form"),
            },
        ];
        if found != [data_type, value] {
            wrong.push(format!("{expression}: {found:?}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_that_arrow_cannot_hold_is_an_error_with_a_hint() {
    let server = start().await;
    for value in ["'NaN'::numeric", "1e40", "1e-40", "array[1e40]", "'infinity'::date"] {
        let query = |cast| json!({ "sql": format!("select ({value}){cast} as v") });
        let problem = send(&server, ARROW, query("")).await.problem(422, "invalid-query");
        assert!(problem.contains(r#"column "v" does not fit"#), "{value}: {problem}");
        assert!(problem.contains("such as text"), "{value}: {problem}");
        assert_eq!(send(&server, ARROW, query("::text")).await.status, 200, "{value}");
    }
}
