//! Replays PostgreSQL's recorded answers, and tests the cost and the limits of the interpreter.
//!
//! In `answers/*.txt`, empty lines separate the cases. A case is a statement, a line `----`, and
//! either `error` with a SQLSTATE, or the columns' names and types followed by the rows in order.
//! `\N` is null and `\E` the empty string. Lines before `----` that start with `#` are comments,
//! and the comment `# unsupported` expects `0A000` instead of PostgreSQL's answer.
//!
//! `tools/interop/postgres_answers.py` records the answers. The variable `ANSWERS` names another
//! directory to replay.
#![cfg(test)]

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs};

use breccia_postgres_dialect::catalog::SettingEntry;
use breccia_postgres_dialect::syntax::{Shape, TokenKind, tokenize};
use breccia_postgres_dialect::template::{Planned, Template};
use breccia_postgres_dialect::{
    Analyzed, Budget, Catalog, Scope, Session, Statement, TableColumn, UserTable, analyze, local,
    parse,
};
use breccia_postgres_values::{Context, Error, Result, SqlState, Type, Value, text};

struct Superuser;

impl Session for Superuser {
    fn user(&self) -> &str {
        "postgres"
    }

    fn database(&self) -> &str {
        "postgres"
    }

    fn process_id(&self) -> i32 {
        1
    }

    fn setting(&self, _: &str) -> Option<String> {
        None
    }

    fn set_setting(&self, name: &str, _: Option<&str>, _: bool) -> Result<()> {
        Err(Error::unsupported(name))
    }

    fn settings(&self) -> Vec<SettingEntry> {
        Vec::new()
    }

    fn sleep(&self, _: Duration) -> Result<()> {
        Ok(())
    }
}

/// A budget that counts checks instead of time, so that tests of cost are deterministic.
struct Allowance {
    bytes: Cell<usize>,
    checks: Cell<usize>,
}

fn spend(left: &Cell<usize>, amount: usize, state: SqlState) -> Result<()> {
    left.set(left.get().checked_sub(amount).ok_or_else(|| Error::new(state, "over budget"))?);
    Ok(())
}

impl Budget for Allowance {
    fn charge(&self, bytes: usize) -> Result<()> {
        spend(&self.bytes, bytes, SqlState::OUT_OF_MEMORY)
    }

    fn release(&self, bytes: usize) {
        self.bytes.set(self.bytes.get() + bytes);
    }

    fn check(&self) -> Result<()> {
        spend(&self.checks, 1, SqlState::QUERY_CANCELED)
    }
}

fn answer(sql: &str, catalog: &Catalog, bytes: usize, checks: usize) -> Result<String> {
    let context = &Context::default();
    let scope = Scope { catalog, session: &Superuser, context };
    let syntax = match parse(sql)?.remove(0) {
        Statement::Query(syntax) => syntax,
        Statement::Rejected(error) => return Err(error),
        _ => return Err(Error::internal("the statement is not a query")),
    };
    run(sql, &analyze(&syntax, &[], &scope)?, &[], &scope, bytes, checks)
}

fn run(
    sql: &str,
    analyzed: &Analyzed,
    parameters: &[Value],
    scope: &Scope<'_>,
    bytes: usize,
    checks: usize,
) -> Result<String> {
    let context = scope.context;
    let budget = Allowance { bytes: bytes.into(), checks: checks.into() };
    let rows = local::run(analyzed, parameters, scope, &budget);
    assert_eq!(budget.bytes.get(), bytes, "memory stays charged after {sql}");
    let outputs = &analyzed.query.outputs;
    let line = |cells: Vec<String>| if cells.is_empty() { "()".into() } else { cells.join(" | ") };
    let header = outputs.iter().map(|output| format!("{} {}", output.name, output.ty.name()));
    let mut lines = vec![line(header.collect())];
    for row in rows? {
        assert_eq!(row.len(), outputs.len(), "{sql}");
        let cells = row.iter().zip(outputs).map(|(value, output)| cell(value, output.ty, context));
        lines.push(line(cells.collect::<Result<_>>()?));
    }
    Ok(lines.join("\n"))
}

fn cell(value: &Value, ty: Type, context: &Context) -> Result<String> {
    if value.is_null() {
        return Ok(r"\N".into());
    }
    let text = text::to_string(value, ty, context)?;
    let text = text.replace('\\', r"\\").replace('\n', r"\n").replace('\r', r"\r");
    Ok(if text.is_empty() { r"\E".into() } else { text })
}

/// Describes how the answer to a case differs from the recorded one, if it does.
fn difference(case: &str, catalog: &Catalog) -> Option<String> {
    let (head, recorded) = case.split_once("\n----\n").unwrap_or((case, "(not recorded)"));
    let (comments, lines): (Vec<_>, Vec<_>) = head.lines().partition(|line| line.starts_with('#'));
    if lines.is_empty() {
        return None;
    }
    let sql = lines.join("\n");
    let expected = if comments.contains(&"# unsupported") { "error 0A000" } else { recorded };
    let actual = match answer(&sql, catalog, 64 << 20, 10_000_000) {
        Ok(actual) => actual,
        Err(error) if expected == format!("error {}", error.state()) => return None,
        Err(error) => format!("error {}: {error}", error.state()),
    };
    (actual != expected).then(|| format!("{sql}\n-- expected\n{expected}\n-- actual\n{actual}"))
}

#[test]
fn statements_give_the_recorded_answers() {
    let directory =
        env::var("ANSWERS").unwrap_or(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/answers").into());
    let catalog = Catalog::default();
    let mut cases = 0;
    let mut failures = 0;
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        for case in fs::read_to_string(entry.path()).unwrap().trim_matches('\n').split("\n\n") {
            cases += 1;
            if let Some(difference) = difference(case, &catalog) {
                failures += 1;
                println!("{}: {difference}\n", entry.file_name().display());
            }
        }
    }
    assert!(cases > 0 && failures == 0, "{failures} of {cases} cases differ");
}

/// Replaces about half of the literals with others of the text, or with awkward ones.
fn vary_literals(sql: &str, seed: &mut usize) -> String {
    let tokens = tokenize(sql).unwrap_or_default();
    let mut varied = sql.to_owned();
    for token in tokens.iter().rev() {
        let mut choices = match token.kind {
            TokenKind::Number => vec!["0", "2", "40000", "2147483648", "0.50"],
            TokenKind::String => vec!["''", "'7'", "'it''s'", "'today'", "'{1,2}'"],
            _ => continue,
        };
        let others = tokens.iter().filter(|other| other.kind == token.kind);
        choices.extend(others.map(|other| &sql[other.bytes.clone()]));
        *seed = seed.wrapping_mul(1_103_515_245).wrapping_add(12_345);
        if let Some(choice) = choices.get((*seed >> 16) % (2 * choices.len())) {
            varied.replace_range(token.bytes.clone(), choice);
        }
    }
    varied
}

/// Runs variants of a query with the plan of the original. Returns how many got other parameters.
fn compare_with_shared_plan(sql: &str, scope: &Scope<'_>, seed: &mut usize) -> usize {
    let Some(shape) = Shape::scan(sql) else { return 0 };
    let own = |sql: &str| answer(sql, scope.catalog, 1 << 20, 10_000);
    let template = match Template::new(&shape, &[], scope) {
        Ok(template) => template.filter(|it| it.parameters.is_empty()),
        Err(error) => {
            assert_eq!(Err(error), own(sql), "{sql}");
            None
        }
    };
    let Some(Template { plan: Planned::Query(plan), literals, .. }) = template else { return 0 };
    let mut is_volatile = false;
    plan.query.walk(&mut |expr| is_volatile |= expr.is_volatile());
    let mut compared = 0;
    for text in (0..6).map(|_| vary_literals(sql, seed)).chain([sql.to_owned()]) {
        let other = Shape::scan(&text).filter(|it| it.outline == shape.outline && literals.fit(it));
        let values = other.and_then(|other| literals.bind(&other, scope.context));
        if let Some(values) = values.filter(|values| !values.is_empty() && !is_volatile) {
            let shared = run(&text, &plan, &values, scope, 1 << 20, 10_000);
            assert_eq!(shared, own(&text), "{text}\nwith the plan of\n{sql}");
            compared += usize::from(text != sql);
        }
    }
    compared
}

#[test]
fn a_shared_plan_gives_the_same_answers_as_an_analysis_of_each_text() {
    let scope =
        Scope { catalog: &Catalog::default(), session: &Superuser, context: &Context::default() };
    let mut compared = 0;
    for entry in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/answers")).unwrap() {
        let mut seed = env::var("SEED").map_or(1, |seed| seed.parse().unwrap());
        for case in fs::read_to_string(entry.unwrap().path()).unwrap().split("\n\n") {
            let lines = case.lines().take_while(|line| *line != "----");
            let sql = Vec::from_iter(lines.filter(|line| !line.starts_with('#'))).join("\n");
            compared += compare_with_shared_plan(&sql, &scope, &mut seed);
            // The literals of a select list are fixed, unlike those of `values`.
            for expr in sql.strip_prefix("select ").into_iter().flat_map(split_list) {
                compared +=
                    compare_with_shared_plan(&format!("values ({expr})"), &scope, &mut seed);
            }
        }
    }
    assert!(compared > 1_000, "only {compared} variants shared a plan");
}

/// Splits a text at the commas outside brackets.
fn split_list(text: &str) -> Vec<&str> {
    let mut items = Vec::new();
    let mut start = 0;
    let mut depth = 0;
    for token in tokenize(text).unwrap_or_default() {
        match token.symbol() {
            "(" | "[" => depth += 1,
            ")" | "]" => depth -= 1,
            "," if depth == 0 => {
                items.push(&text[start..token.bytes.start]);
                start = token.bytes.end;
            }
            _ => {}
        }
    }
    items.push(&text[start..]);
    items
}

#[test]
fn joins_and_subqueries_take_linear_time() {
    const ROWS: u32 = 300;
    let columns =
        vec![TableColumn { is_nullable: false, ..TableColumn::new(UserTable::KEY, Type::TEXT) }];
    let table = |id| UserTable {
        id,
        name: format!("t{id}"),
        columns: columns.clone(),
        ..UserTable::default()
    };
    let catalog = Catalog::new((1..=ROWS).map(table).map(Arc::new).collect());
    for from in [
        "t a, t b, t c where a.n = c.n and b.n = c.n",
        "t a left join (t b join t c using (n)) using (n)",
        "t a right join (select n from t group by n) b using (n)",
        "t a full join t b using (n)",
        "t a asof join t b match_condition (a.n >= b.n) where a.n = b.n",
        "t a, lateral (select count(*) from t b where b.n = a.n) c",
        "t a where exists (select from t b where b.n = a.n)",
        "t where n <= (select max(n) from t)",
        "t where -n not in (select n from t)",
        "t where (n, n) in (select n, n from t)",
        "t where n = any (array(select n from t))",
        "(select sum(n) over (order by n), sum(n) over () from t) a",
        "pg_attribute a, pg_index i, pg_class c, pg_namespace n where a.attrelid = c.oid
         and i.indrelid = c.oid and n.oid = c.relnamespace and nspname = 'public' and attnum = 1",
        "information_schema.table_constraints join information_schema.key_column_usage
         using (constraint_schema, constraint_name)",
    ] {
        let sql =
            format!("with t(n) as (select generate_series(1, {ROWS})) select count(*) from {from}");
        let actual = answer(&sql, &catalog, 64 << 20, 60 * ROWS as usize);
        assert_eq!(actual, Ok(format!("count int8\n{ROWS}")), "{from}");
    }
}

fn failure(sql: &str, bytes: usize) -> SqlState {
    answer(sql, &Catalog::default(), bytes, 20_000).expect_err(sql).state()
}

const ENDLESS: &str = "with recursive t(n) as (select 1 union all select n + 1 from t)";

#[test]
fn every_step_that_stores_rows_obeys_the_memory_budget() {
    for query in [
        "select n from t",
        "select count(*) from (select n from t order by n) s",
        "select count(*) from (select distinct n from t) s",
        "select count(distinct n) from t",
        "select array_agg(n) from t",
        "select from t group by n",
        "select rank() over () from t",
        "select 1 except select n from t",
        "select 0 in (select n from t)",
        "select count(*) from t a, t b",
        "select count(*) from (values (1)) a, t",
        "select length(x) from (select repeat('x', 100000) x) s",
    ] {
        assert_eq!(
            failure(&format!("{ENDLESS} {query}"), 20_000),
            SqlState::OUT_OF_MEMORY,
            "{query}"
        );
    }
}

#[test]
fn long_queries_run_in_constant_memory_until_they_are_canceled() {
    for from in ["t", "generate_series(1, 2000000000)"] {
        let sql = format!("{ENDLESS} select count(*) from {from}");
        assert_eq!(failure(&sql, 20_000), SqlState::QUERY_CANCELED);
    }
}

#[test]
fn depth_that_arises_while_running_is_an_error() {
    // The syntax is shallow, but each lateral source runs inside all that precede it.
    let inner: String = (0..30).map(|n| format!(", generate_series(x, x) g{n}")).collect();
    let outer = format!(", lateral (select from (select){inner})").repeat(30);
    for sql in [
        &format!("select from (select 1 x){outer}"),
        "with recursive t(r) as (select row(1) union all select row(r) from t) select from t",
        "select (repeat('[', 9999) || repeat(']', 9999))::jsonb",
    ] {
        assert_eq!(failure(sql, 64 << 20), SqlState::STATEMENT_TOO_COMPLEX, "{sql:.80}");
    }
}

#[test]
fn oversized_values_are_rejected() {
    for value in [
        "repeat('ab', 2000000000)",
        "lpad('', 2000000000)",
        "repeat('a', 2000000) ~ 'a.{255}b'",
        "format('%2000000000s', 1)",
        "replace(repeat('a', 100000), 'a', repeat('b', 100000))",
        "regexp_replace(repeat('a', 100), '', repeat('b', 1000000), 'g')",
        "array_to_string(string_to_array(repeat('a', 100), null), repeat('b', 1000000))",
    ] {
        assert_eq!(
            failure(&format!("select {value}"), 1),
            SqlState::PROGRAM_LIMIT_EXCEEDED,
            "{value}"
        );
    }
}
