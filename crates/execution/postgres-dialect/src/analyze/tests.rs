//! Tests of what recorded answers cannot show: parameters, positions, user tables and limits.

use breccia_postgres_values::Context;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::catalog::tests::ANN;
use crate::syntax::{DEPTH_MAX, TEXT_BYTES_MAX};
use crate::{Catalog, TableColumn, local, translate};

fn with_scope<T>(action: impl FnOnce(&Scope<'_>) -> T) -> T {
    let columns = vec![
        TableColumn { is_nullable: false, ..TableColumn::new(UserTable::KEY, Type::TEXT) },
        TableColumn::new("n", Type::INT8),
        TableColumn { is_hidden: true, ..TableColumn::new("_value", Type::JSONB) },
    ];
    let table =
        UserTable { id: 1, name: "t".into(), columns, is_versioned: true, ..UserTable::default() };
    let redis = UserTable { id: 2, name: "redis".into(), ..UserTable::default() };
    action(&Scope {
        catalog: &Catalog::new(vec![table.into(), redis.into()]),
        session: &ANN,
        context: &Context::default(),
    })
}

fn analyzed(sql: &str) -> Result<Analyzed> {
    with_scope(|scope| analyze(&QuerySyntax::parse(sql)?, &[], scope))
}

/// Describes an analysis as a list, or by its SQLSTATE.
fn outcome(sql: &str, describe: fn(Analyzed) -> Vec<String>) -> String {
    analyzed(sql)
        .map_or_else(|error| error.state().to_string(), |analyzed| describe(analyzed).join(" "))
}

fn names(sql: &str) -> String {
    outcome(sql, |analyzed| analyzed.query.outputs.into_iter().map(|output| output.name).collect())
}

#[test]
fn parameters_take_the_types_that_their_places_require() {
    for (sql, expected) in [
        ("select $1, $2::date, $3 + 1.5, lower($4)", "text date numeric text"),
        ("select from t where _key = $1 and n = any ($2) and $3 limit $4", "text _int8 bool int8"),
        ("select from t where n in ($1, $2) or (n, _key) > ($3, $4)", "int8 int8 int8 text"),
        ("select coalesce($1, 1), $2 between 1 and n from t", "int4 int4"),
        ("select $1 union select 1.5", "numeric"),
        ("select now() - $1, now() + $2", "timestamptz interval"),
        ("select from t where n = $1 or $1 is null", "int8"),
        ("select from t where $1 is null or n = $1", "42P08"),
        ("select $1 from t where n = $1", "42P08"),
        ("select $2", "42P18"),
        ("select concat($1)", "42P18"),
        ("select $0", "42P02"),
    ] {
        let actual = outcome(sql, |analyzed| {
            analyzed.parameters.iter().map(|ty| ty.name().into()).collect()
        });
        assert_eq!(actual, expected, "{sql}");
    }
}

#[test]
fn a_modifier_survives_only_where_all_values_have_it() {
    let sql = "select a, coalesce(a, a), coalesce(a, 1), a::numeric, -a, array[a], (select a)
               from (select 1::numeric(3, 1) union select 2::numeric(3, 1)) s(a)";
    let outputs = analyzed(sql).unwrap().query.outputs;
    let scales: Vec<_> = outputs.iter().map(|output| output.modifier.numeric_scale()).collect();
    assert_eq!(scales, [Some(1), Some(1), None, None, None, Some(1), Some(1)]);
}

#[test]
fn errors_point_at_their_cause() {
    for marked in [
        "select 'é',\r\n /* ü */ ‸missing from t",
        "select 1 from ‸missing",
        "select n ‸= _key from t",
        "select from t where n = ‸'x'",
        "select 1, ‸lower(1)",
        "select 1::‸missing",
        "select ‸n, count(*) from t",
        "select from t where ‸n",
        "select 1 order by ‸2",
        "select 1>=‸-true",
        "select 1 ‸2",
        "select (1 + 'é'‸",
    ] {
        let expected =
            marked.chars().zip(1..).find(|(mark, _)| *mark == '‸').map(|(_, position)| position);
        assert_eq!(
            analyzed(&marked.replace('‸', "")).unwrap_err().position(),
            expected,
            "{marked}"
        );
    }
}

#[test]
fn user_tables_have_a_primary_key_and_hidden_columns() {
    for (sql, expected) in [
        ("select *, _value from breccia.public.t", "_key n _value"),
        ("select * from t a natural join t b", "_key n"),
        ("select * from t group by _key", "_key n"),
        ("select * from t group by rollup (_key)", "42803"),
        ("select * from versions('t') group by _key", "42803"),
        ("select old.n from as_of('t', now() - interval '1 day') old", "n"),
        ("select * from members('redis')", "_key _type _member _value _score"),
        ("select * from members('t')", "42809"),
        ("select * from versions('secret')", "42P01"),
    ] {
        assert_eq!(names(sql), expected, "{sql}");
    }
}

#[test]
fn queries_cannot_write_and_correlated_subqueries_cannot_lock() {
    assert_eq!(names("select * from (select * from t limit 1 for key share) s"), "_key n");
    for sql in [
        "select (select 1 from t where n = u.n for key share) from t u",
        "select * into u from t",
        "with gone as (delete from t returning *) select 1",
        "with s as (select 1) insert into t select * from s",
    ] {
        assert_eq!(names(sql), "0A000", "{sql}");
    }
}

#[test]
fn long_lists_are_accepted() {
    for (head, item, tail) in [
        ("select n from t where n in (0", ", 1", ")"),
        ("select n from t where true", " or n = 1", ""),
        ("select 0 n", " union all select 1", ""),
        ("select * from (values (0)", ", (1)", ") s(n)"),
    ] {
        assert_eq!(names(&[head, &item.repeat(2_000), tail].concat()), "n", "{item}");
    }
    assert_eq!(names(&format!("select{}", " ".repeat(TEXT_BYTES_MAX))), "54000");
}

#[test]
fn a_query_that_expands_exponentially_is_rejected() {
    let head = "(select max(1) over w + min(1) over w window w as (order by ".repeat(24);
    let sql = format!("select {head}'{}'{}", "x".repeat(100_000), "))".repeat(24));
    assert!(QuerySyntax::parse(&sql).is_ok());
    assert_eq!(names(&sql), "54001");
}

/// Tests run on stacks of 2 MiB, as connections do.
#[test]
fn the_deepest_accepted_queries_fit_the_stack() {
    for [head, open, core, close] in [
        ["select ", "", "n", " + 1"],
        ["select ", "", "n", "::numeric(3)::varchar(3)"],
        ["select ", "not ", "n = 1", ""],
        ["select ", "abs(", "n", ")"],
        ["select ", "case when n = 1 then ", "n", " end"],
        ["select ", "", "(n = 1)", " in (true, n = 1)"],
        ["select ", "trim(", "n::text", ")"],
        ["select ", "(select ", "n", ")"],
        ["select ", "(select sum(1) over (order by ", "n", "))"],
        ["select n", " from s except select n", "", ""],
        ["select ", "* from (select ", "n from s", ") u"],
        ["select 1 from s", "", "", " cross join (select 1)"],
    ] {
        for source in ["select 1 n", "select n from t"] {
            let tail = if [head, core].concat().contains("from") { "" } else { " from s" };
            let sql = |depth| {
                format!(
                    "with s as ({source}) {head}{}{core}{}{tail}",
                    open.repeat(depth),
                    close.repeat(depth)
                )
            };
            assert_eq!(names(&sql(DEPTH_MAX)), "54001", "{}", sql(1));
            let depths: Vec<usize> = (1..DEPTH_MAX).collect();
            let deepest = depths.partition_point(|depth| QuerySyntax::parse(&sql(*depth)).is_ok());
            assert!(deepest >= 20, "{}", sql(1));
            let analyzed = analyzed(&sql(deepest)).unwrap();
            let error = with_scope(|scope| {
                if local::can_run(&analyzed) {
                    local::run(&analyzed, &[], scope, &ANN).err()
                } else {
                    translate(&analyzed, &[], scope).err()
                }
            });
            assert_ne!(
                error.map(|error| error.state()),
                Some(SqlState::INTERNAL_ERROR),
                "{}",
                sql(1)
            );
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_damaged_query_causes_no_internal_error(
        case in 0..100_usize,
        place in 0..200_usize,
        insertion in r#"[-()\[\]'"$*.,:_é\n 1ae]{0,3}"#,
    ) {
        let lines = include_str!("../../tests/answers/resolution.txt").lines();
        let mut sql = lines.filter(|line| line.starts_with("select")).nth(case).unwrap().to_owned();
        let place = place % sql.len();
        sql.replace_range(place..=place, &insertion);
        prop_assert_ne!(names(&sql), "XX000");
    }
}

#[test]
fn common_mistakes_get_a_hint() {
    let quoted = r#"Did you mean "userId"? This name needs its double quotes."#;
    for (sql, expected) in [
        (r#"select userId from (select 1 user_id, 2 "userId") s"#, Some(quoted)),
        ("select key from t", Some("Did you mean _key?")),
        ("select (select t._vaule) from t", Some("Did you mean _value?")),
        ("select s.key from t, (select 1) s", None),
        ("select m from t", None),
        ("select _volume from t", None),
        (r#"table "T""#, Some("Did you mean t?")),
        ("table pg_catalog.t", None),
        ("select trunc(n::float, 1) from t", Some("Cast the first argument with ::numeric.")),
        ("select make_date(n, 1, 1) from t", Some("Cast the bigint arguments with ::integer.")),
    ] {
        assert_eq!(analyzed(sql).unwrap_err().hint(), expected, "{sql}");
    }
}
