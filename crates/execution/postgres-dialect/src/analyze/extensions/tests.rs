//! Tests of placeholders, lists as parameters, and the errors and hints of the added syntax.

use breccia_postgres_values::{Context, text};

use super::*;
use crate::catalog::tests::ANN;
use crate::write::WriteSyntax;
use crate::{Catalog, Scope, Statement, analyze, local, parse};

/// Runs a query that can read `t(a, b)`, and returns its rows. A parameter is its type and text.
fn run(sql: &str, parameters: &[(Option<Type>, &str)]) -> Result<String> {
    let context = &Context::default();
    let scope = Scope { catalog: &Catalog::default(), session: &ANN, context };
    let sql = sql.replace("from t", "from (values (1, 'x'), (2, 'y'), (3, null)) t(a, b)");
    let syntax = match parse(&sql)?.remove(0) {
        Statement::Query(syntax) => syntax,
        Statement::Rejected(error) => return Err(error),
        other => panic!("{other:?}"),
    };
    let analyzed = analyze(&syntax, &Vec::from_iter(parameters.iter().map(|it| it.0)), &scope)?;
    assert_eq!(analyzed.parameters.len(), parameters.len(), "{sql}");
    let values = parameters.iter().zip(&analyzed.parameters);
    let values = values.map(|((_, value), ty)| text::parse(value, *ty, context));
    let rows = local::run(&analyzed, &values.collect::<Result<Vec<_>>>()?, &scope, &ANN)?;
    let cells = rows.iter().flat_map(|row| row.iter().zip(&analyzed.query.outputs));
    let cells = cells.map(|(value, output)| match value {
        Value::Null => "null".to_owned(),
        _ => text::to_string(value, output.ty, context).unwrap(),
    });
    Ok(Vec::from_iter(cells).join(" "))
}

/// Checks pairs of a query and its outcome, and reports all that differ.
fn check(cases: &[(&str, &str)], outcome: impl Fn(&str) -> String) {
    let found = cases.iter().map(|(sql, expected)| (sql, outcome(sql), expected));
    let wrong = Vec::from_iter(found.filter(|(_, found, expected)| found != *expected));
    assert!(wrong.is_empty(), "{wrong:#?}");
}

fn answer(sql: &str, parameters: &[(Option<Type>, &str)]) -> String {
    run(sql, parameters).unwrap_or_else(|error| error.state().to_string())
}

#[test]
fn a_question_mark_is_a_parameter_where_an_operand_is_expected() {
    let cases = [
        ("select a from t where a > ? limit ?", "2 3"),
        ("select a from t where a>=?and a<>?", "1 3"),
        ("select ?+1, 5*-?::int", "2 -10"),
        ("select 'a'||?||'b'||?", "a1b2"),
        ("select a from t where a between ? and ?", "1 2"),
        ("select a from t where a not in (?,?)", "3"),
        ("select a from t offset ? fetch first ? rows only", "2 3"),
        ("select a from t qualify ? < rank() over (order by a) - ?::int", ""),
        (
            "select '?', j ? ?, j ?| array[?], j ?& '{1}' from (select '[\"1\"]'::jsonb j) s",
            "? t f t",
        ),
        ("select zone ? '1', ?, ? from (select '[\"1\"]'::jsonb as zone) s", "t 1 2"),
        ("select ?, $2", "42601"),
    ];
    check(&cases, |sql| answer(sql, &[(None, "1"), (None, "2")]));
}

#[test]
fn a_list_that_is_parsed_twice_keeps_the_numbers_of_its_placeholders() {
    let tokens = crate::syntax::tokenize("insert into t values (?), (?) limit ?").unwrap();
    assert_eq!(WriteSyntax::from_tokens(&tokens).unwrap().placeholders, 3);
}

#[test]
fn an_array_parameter_of_in_stands_for_its_elements() {
    let integers = Some(Type::INT8.array());
    for (sql, parameter, expected) in [
        ("select a from t where a in (?)", (integers, "{1,3}"), "1 3"),
        ("select a from t where a in ($1, 2)", (integers, "{1}"), "1 2"),
        ("select a from t where a in ($1)", (integers, "{}"), ""),
        ("select a from t where a not in ($1, 2)", (integers, "{1}"), "3"),
        ("select a from t where a not in ($1)", (integers, "{1,null}"), ""),
        ("select a from t where b not in ($1::text[])", (None, "{}"), "1 2 3"),
        ("select a from t where a in ($1)", (Some(Type::UNKNOWN.array()), "{2}"), "2"),
        ("select a from t where a in ($1, 3)", (Some(UNTYPED_LIST), "{2}"), "2 3"),
        ("select a from t where a not in ($1, 1, 2)", (Some(UNTYPED_LIST), "{}"), "3"),
        // These have a meaning in PostgreSQL.
        ("select a from t where a in ($1)", (None, "2"), "2"),
        ("select a from t where array[a::bigint] in ($1)", (integers, "{2}"), "2"),
        ("select '{2}' in ($1)", (integers, "{2}"), "t"),
    ] {
        assert_eq!(answer(sql, &[parameter]), expected, "{sql}");
    }
}

#[test]
fn misused_additions_are_rejected() {
    let asof = "select from (values (1, 2)) l(a, b) asof join";
    let cases = [
        ("select * exclude (c) from t", "42703"),
        ("select * exclude (a) replace (1 as a) from t", "42703"),
        ("select * replace (1 as a) from t, (select 1 a) u", "42702"),
        ("select a from t qualify a", "42804"),
        ("select a from t qualify generate_series(1, 2) = 1", "0A000"),
        ("select a from t group by a qualify b = 'x'", "42803"),
        ("select random() r from t qualify r < 1", "0A000"),
        ("select 1 x, 2 x from t qualify x = 1", "42702"),
        ("select rank() over () r from t group by a having r = 1", "42P20"),
        ("select sum(a) s from t having sum(s) > 1", "42803"),
        ("select a + 1 c from t where c = 1", "42703"),
        ("select a + count(*) from t group by all", "42803"),
        ("select try_cast(true as date)", "42846"),
        ("select try_cast('t' as regclass)", "0A000"),
        ("select try_cast(1 / 0 as text)", "22012"),
        ("select 1 in ([1, 2])", "42883"),
        ("… (select 1 c) r match_condition (a = c)", "42P10"),
        ("… (select 1 c) r match_condition (a > 1)", "42P10"),
        ("… (select 1 c) r match_condition (a > c + b)", "42P10"),
        ("… (select 1 c) r match_condition (a > c) on b > c", "42P10"),
        ("… lateral (select a c) r match_condition (a > c)", "0A000"),
    ];
    check(&cases, |sql| answer(&sql.replace('…', asof), &[]));
}

#[test]
fn typos_and_the_forms_of_other_dialects_get_a_hint() {
    let asof = crate::syntax::ASOF_HINT;
    let cases = [
        ("selct 1", "Did you mean SELECT?"),
        ("select * form u", "Did you mean FROM?"),
        ("select a form u", "Did you mean FROM?"),
        ("select 1 from u wher a = 1", "Did you mean WHERE?"),
        ("select 1 from u gruop by 1", "Did you mean GROUP?"),
        ("insrt into u values (1)", "Did you mean INSERT?"),
        ("select 1 2", ""),
        ("select cuont(*)", "Did you mean count?"),
        ("select colaesce(1, 2)", "Did you mean coalesce?"),
        ("select ofers.a from (select 1 a) offers", "Did you mean offers?"),
        ("select count_if(true)", "Write count(*) FILTER (WHERE condition)."),
        ("select a from t order by all", "List the columns, as in ORDER BY 1, 2."),
        ("select * except (a) from t", "To omit columns, write * EXCLUDE (name)."),
        ("select from u left anti join v on true", "Write WHERE NOT EXISTS (SELECT …)."),
        ("select from t asof join v on a >= c", asof),
        ("with u(a) as (select 1) select from u asof join u v on u.a >= v.a", asof),
        (
            "select array_filter([1], x -> x > 0)",
            "Instead of a lambda, write a subquery such as \
             ARRAY(SELECT x FROM unnest(list) x WHERE x > 0).",
        ),
    ];
    check(&cases, |sql| run(sql, &[]).unwrap_err().hint().unwrap_or_default().to_owned());
}
