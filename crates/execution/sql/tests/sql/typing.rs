//! The rules of `docs/sql-types.md`, in each place where types meet.

use breccia_sql::Sql;
use datafusion::arrow::datatypes::DataType;

use crate::support::{batches, loaded, node, sql, text};

/// The table `t` has decimal columns, and `plain` has the same rows without them.
async fn orders() -> Sql {
    let rows = [
        r#"{"id":1,"price":2.50,"paid":2.50,"qty":1,"due":"2026-03-02","arrived":"2026-03-02 08:00"}"#,
        r#"{"id":2,"price":4.07,"paid":4.07,"qty":1,"due":"2026-03-02","arrived":"2026-03-03 00:00"}"#,
        r#"{"id":3,"price":8.20,"paid":8.20,"qty":2,"due":"9999-12-31"}"#,
    ];
    let (node, columns) = (node().await, "id:integer paid:float qty:integer due:date");
    loaded(&node, "plain", columns, rows).await;
    loaded(&node, "t", &format!("{columns} price:decimal(9,2) arrived:timestamp"), rows).await;
    sql(&node)
}

/// Checks lines of the form `PART => ROWS`, where the part replaces `{}` in the query. In place of
/// the rows, `!` introduces a part of an error message.
async fn check(query: &str, cases: &str) {
    let (sql, mut wrong) = (orders().await, Vec::new());
    for case in cases.lines() {
        let (part, expected) = case.trim().split_once(" => ").expect("a case");
        let query = query.replace("{}", part);
        match (text(&sql, &query).await, expected.strip_prefix('!')) {
            (Ok(found), None) if found == expected => {}
            (Err(error), Some(cause)) if error.to_string().contains(cause) => {}
            (found, _) => wrong.push(format!("{query}\n    {found:?} instead of {expected}")),
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test]
async fn a_decimal_and_a_float_are_compared_as_doubles() {
    let cases = "t where price = paid => 3
        t where price > (select avg(price) from t where id = 3) => 0
        t where price < paid * 1e20 => 3
        t where price between paid and paid => 3
        t where price in (paid, 7, 0.5) => 3
        t where paid in (4.07, 8.20) => 2
        t where price in (select paid from t) => 3
        t where paid not in (select price from t) => 0
        t where (id, price) in (select id, paid from t) => 3
        t where (id, price) in ((2, 4.07), (3, 8.2)) => 2
        t where paid >= all (select price from t) => 1
        t where case price when paid then true end => 3
        t where nullif(price, paid) is null => 3
        t where array_has([4.07, 8.2], price) and array_has([price], paid) => 2
        t where price::decimal(38, 30) = paid => 3
        t join (values (4.07), (8.20)) v(p) on price = p => 2
        t join (select paid as price from t) u using (price) => 3
        (select price from t union select paid from t) => 3
        (select price from t intersect select paid from t) => 3
        (select paid from t except select price from t) => 0
        (select 1 from t group by paid having avg(price::decimal(38, 27)) = paid) => 3";
    check("select count(*) from {}", cases).await;
    let cases = "coalesce(paid, price), least(price, paid), nvl2(id, paid, price) => 8.2,8.2,8.2
        case when id = 3 then paid else price end => 8.2";
    check("select {} from t where id = 3", cases).await;
}

#[tokio::test]
async fn tuples_are_compared_item_by_item() {
    let cases = "(price, id) > ('4.065', 9) => 2 3
        (due, id) > ('2026-03-02 12:00:00', 1) => 3
        (id, qty) > ('1.5', 9) => 2 3
        (id > 1, id) > ('false', 9) => 2 3
        (price, id) in (('4.065', 2), ('8.2', 3)) => 3
        (price, id) = any([('4.065', 2), ('8.2', 3)]) => 3
        (price, id) between ('2.504', 0) and ('8.195', 9) => 2
        (-1, qty, (0, id), 5) <= (-1, 1, (0, 1), 5) => 1
        (arrived, id) < ('2027-01-01', 9) => 1 2
        (id, arrived) >= (2, null) => 3
        (id, arrived) <> (2, null) => 1 3
        (id, arrived) not in ((3, '2027-01-01'), (1, null)) => 2
        (id, arrived) is distinct from (3, null) => 1 2
        (id, qty) = (1, 2, 3) => !tuples of 2 and 3 items
        (random(), id) > (0.5, 1) => !more than once";
    let nested = (0..6).fold("true".to_owned(), |inner, _| {
        format!("({inner}, 1) in ({})", ["(true, 1)"; 10].join(", "))
    });
    let long = Vec::from_iter((2..170).map(|id| format!("({id}, '8.2')"))).join(", ");
    let cases = format!(
        "{cases}
        (id, price) in ({long}) => 3
        (id, price) not in ({long}, (1, null)) => 2
        {nested} => !too many tuples"
    );
    check("select id from t where {} order by id", &cases).await;
}

#[tokio::test]
async fn a_literal_is_exact_wherever_it_stands() {
    let cases = "round(price * qty * 1.19, 2), round(1.19 * qty * price, 2) => 2.98,2.98
        round(price * case when qty = 1 then 1.19 else 1.07 end, 2) => 2.98
        round(price * (select 1.19), 2) => 2.98
        cast(1.005 as decimal(9,2)), cast(-1.005 as decimal(9,2)) => 1.01,-1.01
        qty + 18446744073709551615 => 18446744073709551616
        price + 1234567890123456789.25 => 1234567890123456791.75
        1234567890123456789.26 - 1234567890123456789.25 => 0.01
        0.1 + 0.2 as exact, 1e-1 + 2e-1 as rounded => 0.3,0.30000000000000004
        price = '2.504', qty < '1.5', price < '1e12' => false,true,true
        cast(paid + 0.04 as varchar) > 2.5 => true
        sqrt(6.25), power(price, 2.0), 1.0 / 4, 0.5::boolean => 2.5,6.25,0.25,true";
    check("select {} from t where id = 1", cases).await;
}

#[tokio::test]
async fn the_type_of_a_literal_reaches_every_reader_of_its_column() {
    let cases = "select sum(x) from (values (0.1), (0.2), (null), (0)) v(x) => 0.3
        select sum(x) from (values (0.1), (0.2::double)) v(x) => 0.30000000000000004
        select max(x) from (values (1::decimal(9, 2)), (82e-1)) v(x) => 8.2
        select sum(x) from (select 0.1 as x union all select 0.2) => 0.3
        select id from t where id = 1 except select price from t => 1.00
        with v as (select 8.2 as x) select id from v, t where x = paid => 3
        select x from (select 8.2 as x) v where exists (select 1 from t where paid = x) => 8.2
        select id from (select 8.2 as x) v, lateral (select id from t where paid = x) u => 3
        select qty * 0.5, count(*) from t group by rollup (qty * 0.5) order by 2 => 1.0,1 0.5,2 ,3
        with recursive r(x) as (select 1.0 union all select x * 1.5 from r where x < 2) \
            select max(x) from r => 2.25";
    check("{}", cases).await;
}

#[tokio::test]
async fn distinct_on_recognizes_a_try_cast_in_the_order() {
    let case = "distinct on (try_cast(id / 2 as int)) id from plain \
        order by try_cast(id / 2 as int), id => 1 2";
    check("select {}", case).await;
}

#[tokio::test]
async fn percentile_cont_interpolates_with_an_exact_weight() {
    let cases = "percentile_cont(id * 10, 0.95) from plain => 29.0
        quantile_cont(distinct id * 10, 0.95) from plain => 29.0
        percentile_cont(0.05) within group (order by id * 10 desc) from plain => 29.0
        percentile_cont((id * 1000000)::decimal(12, 2), 0.95) from plain => 2900000.00
        percentile_cont(id * 10, 0.95) from plain group by id > 1 order by 1 => 10.0 29.5
        percentile_cont(id * 10, 0.95) over (order by id) from plain order by id => 10.0 19.5 29.0
        percentile_cont(id, 0.5) is null from plain where id > 3 => true";
    check("select {}", cases).await;
}

#[tokio::test]
async fn a_query_without_decimals_computes_exactly_and_returns_doubles() {
    let cases = "id * 0.1 from plain order by 1 desc => 0.3 0.2 0.1
        median(id * 0.5) from plain where id < 3 => 0.75
        lag(id * 0.5, 1, 0.25) over (order by id) from plain order by id => 0.25 0.5 1.0
        array_transform([1, 2], x -> x * 0.25)[2] => 0.5
        round(4000000000000000000 * 0.500000000001 * 0.500000000001 / 1e18) => 1.0";
    check("select {}", cases).await;
    let found = batches(&orders().await, "select id * 1.5 from plain").await.expect("runs");
    let column = found[0].schema_ref().field(0);
    assert_eq!(column.name(), "plain.id * Float64(1.5)");
    assert_eq!(column.data_type(), &DataType::Float64);
}

#[tokio::test]
async fn the_offset_of_a_frame_is_not_rounded() {
    let cases = "price range 1.569 preceding => 1 1 1
        price range 1.57 preceding => 1 2 1
        id range 1.5 preceding => 1 2 2
        due + id range 1 preceding => 1 2 1
        due range between interval '2 hours' preceding and interval '1 hour' preceding => 0 0 0";
    check("select count(*) over (order by {}) from t order by id", cases).await;
}

#[tokio::test]
async fn window_functions_follow_the_same_rules() {
    let cases = "avg(distinct qty * 0.5) over (order by id rows 1 preceding) => 0.5 0.5 0.75
        avg(distinct price) over (order by id rows 1 preceding) => 2.5 3.285 6.135
        rank() over (order by id) / 32 => 0.03125 0.0625 0.09375
        count(*) over (order by id range 0.5 preceding), sum(id) over (order by id) => 1,1 1,3 1,6";
    check("select {} from t order by id", cases).await;
}

#[tokio::test]
async fn a_negative_zero_equals_zero() {
    let cases = "id from z order by zero, id => 1 2 3
        count(case zero when 0 then 1 when 1 then 2 end) from z => 3
        count(nullif(zero, 0)) from z => 0
        count(*) over (partition by zero), rank() over (order by zero) from z => 3,1 3,1 3,1
        count(*) from (select zero from z except all select 0) => 2";
    check("with z as (select id, (3 - paid) * 0 as zero from t) select {}", cases).await;
}

#[tokio::test]
async fn a_quoted_value_is_read_as_the_type_that_it_is_compared_with() {
    let cases = "price = any(['2.501', '4.07']) => 2
        price <> all(['2.501', '4.07']) => 1 3
        price > any(['10', '5']) => 3
        array_has(['2.501', '4.07'], price) => 2
        due = any(['9999-12-31']) => 3
        (qty > 1) = 'true' => 3
        (qty > 1) in ('false') => 1 2";
    check("select id from t where {} order by id", cases).await;
}

#[tokio::test]
async fn dates_are_combined_with_times_in_microseconds() {
    let cases = "arrived < due + interval '12 hours' => 1
        arrived between due and due + interval '1 day' - interval '1 second' => 1
        arrived - due >= interval '1 day' => 2
        due - arrived < interval '0 days' => 1 2
        id * interval '13 hours' > interval '1 day' => 2 3
        due in (timestamp '9999-12-31 23:59:59', date '2026-03-02') => 1 2
        arrived in (select * from (values (null::timestamp), (timestamp '2026-03-03'))) => 2
        due + 1 in (select arrived from t) => 1 2
        due > 2027-01-01 => !write a date in quotes
        due in (select id from t) => !write a date in quotes";
    check("select id from t where {} order by id", cases).await;
    let cases = "due + time '10:00' => 9999-12-31T10:00:00
        date_bin(interval '1 day', due) => 9999-12-31T00:00:00
        date_bin(interval '1 day', due, timestamp '2000-01-01 06:00') => 9999-12-30T06:00:00
        coalesce(due, '2026-01-01') => 9999-12-31
        coalesce(arrived, due, '2026-01-01') => 9999-12-31T00:00:00
        due - greatest(interval '1 day', interval '36 hours', null) => 9999-12-29T12:00:00
        to_char(due, '%Y-%m') => 9999-12
        to_char(due, 'YYYY-MM') => !has no % field
        due - qty * interval '1 day' => 9999-12-29
        due - interval '1 day' * 1.5 => 9999-12-29T12:00:00
        due + interval '1 day' / qty => 9999-12-31T12:00:00
        (select max(x) from (select due as x from t union select arrived from t)) \
            => 9999-12-31T00:00:00";
    check("select {} from t where id = 3", cases).await;
}
