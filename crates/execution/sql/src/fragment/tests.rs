//! Plans queries over empty tables, and sends their stages through the format.

use std::iter::successors;

use breccia_node::Node;
use breccia_types::{Column, TableOptions};
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::physical_plan::coop::CooperativeExec;
use datafusion::physical_plan::displayable;
use datafusion::physical_plan::expressions::DynamicFilterPhysicalExpr;

use super::expressions::Expression;
use super::*;
use crate::testing::{node, translated};
use crate::typed::Schemas;
use crate::{postgres, session};

/// Together, these queries use the operators, expressions and kinds of functions of translations.
const QUERIES: [&str; 25] = [
    "select * from t where _key in ('a', 'b', 'c', 'd') or _key like 'x%' limit 5",
    "select a + 1, a * a - 2, -f, a / 2, a % 3, a & 1, a << 1 from t",
    "select a from t where not b and s is null or f is not null and a is distinct from 3",
    "select s like 'a_%', s not like 'b%', s not ilike s, s ~ 'a+b', starts_with(s, 'x') from t",
    "select case a when 1 then 'x' when 2 then s end, case when b then f else 0.5 end from t",
    "select a not in (1, 2, 3, 4, null), s in (s, 'b', 'c', 'd'), f between 1 and 2 from t",
    "select try_cast(s as int), s::decimal(40, 2), s::time, s::date, s::bytea, a::real from t",
    "select ts < '2026-01-31', d > '2026-01-31', date_trunc('month', ts), d < ts, b is true from t",
    "select interval '1 day' * a, s::interval > interval '1 hour' from t",
    "select m * 1.19, m + a, m / 3, cast(a as double) = 1, cast(m as bigint) = 1 from t",
    "select s || 'x', md5(s), coalesce(s, 'x'), nullif(a, 1), power(f, 2) from t",
    "select j, j ->> 'a', json_int(j, 'a'), json_int_array(j, ''), random(), null from t",
    "select unnest(j), generate_series(1, a) from t",
    "select a, s from t where b order by f desc nulls last, upper(s) limit 10",
    "select s, count(*), sum(a), avg(f), avg(m), sum(m) filter (where b) from t group by s",
    "select count(distinct a), sum(distinct f), stddev(f), corr(a, f), median(a) from t",
    "select array_agg(a order by f desc), string_agg(s, ','), sum(a::int) from t group by b",
    "select first_value(a order by f), approx_distinct(s), approx_percentile_cont(f, 0.5) from t",
    "select a, s, grouping(a), min(f) from t group by rollup (a, s)",
    "select distinct s from t limit 3",
    "select (select max(u.a) from t u where u.s = t.s), exists (select 1 from t) from t",
    "select * from versions('v') union all select * from as_of('v', '2026-01-31T12:00:00Z')",
    "select present(merge(_state)) from states('c') union all select max(_number)::text from c",
    "select * from members('redis')",
    "select _type from redis limit 2",
];

async fn with_tables(modules: &Arc<Modules>) -> Node {
    let columns = "a:integer f:float s:text b:boolean ts:timestamp d:date m:decimal(9,2) j:json";
    let columns = columns.split(' ').filter_map(|it| it.split_once(':')).map(|(name, of)| Column {
        name: name.to_owned(),
        column_type: of.parse().unwrap(),
        nullable: true,
    });
    let node = node(modules).await;
    for (name, kind, columns) in [
        ("t", "plain", columns.collect()),
        ("v", "versioned", Vec::new()),
        ("c", "monoid:sum:i64", Vec::new()),
    ] {
        let options = TableOptions { kind: kind.parse().unwrap(), columns, ..Default::default() };
        node.create_table(name, options).await.unwrap();
    }
    node
}

/// Returns the largest possible stages of a query, whether or not they can be encoded.
fn stages(node: &Node, sql: &str) -> Result<Vec<StagePlan>> {
    let translation = translated(node, sql);
    let mut state = session::open(Vec::new())?;
    postgres::register(&mut state, &translation.programs)?;
    let tables = node.catalog().known_tables();
    let logical = postgres::lower(&translation, &state, &tables, &Schemas::new())?;
    let mut stages = Vec::new();
    session::plan(&mut state, &logical)?.apply(|plan| {
        let Some(stage) = StagePlan::of(plan) else { return Ok(TreeNodeRecursion::Continue) };
        stages.push(stage.with_keys(None));
        Ok(TreeNodeRecursion::Jump)
    })?;
    Ok(stages)
}

fn expressions(stage: &StagePlan) -> Vec<Expression> {
    let mut all = Vec::new();
    for operator in successors(Some(&stage.plan), |plan| plan.children().pop()) {
        let mut collect = |expr: &Expression| {
            // Sorts and extremes create such filters for themselves.
            if !expr.is::<DynamicFilterPhysicalExpr>() {
                all.push(Arc::clone(expr));
            }
            Ok(TreeNodeRecursion::Continue)
        };
        operator.apply_expressions(&mut collect).unwrap();
    }
    all
}

fn describe(stage: &StagePlan) -> String {
    let operators = successors(Some(&stage.plan), |plan| plan.children().pop());
    let operators = operators.filter(|plan| !plan.is::<CooperativeExec>());
    let lines: String =
        operators.map(|it| displayable(it.as_ref()).one_line().to_string()).collect();
    format!("{lines}keys {}", stage.keys)
}

/// Returns what differs between the stages of a query and those that a node rebuilds.
fn differences(node: &Node, sql: &str, modules: &Arc<Modules>) -> Result<Vec<String>> {
    let stages = stages(node, sql)?;
    assert!(!stages.is_empty(), "{sql}");
    let mut found = Vec::new();
    for stage in stages {
        let fragment = Fragment::of(&stage, modules)?;
        let rebuilt = Fragment::open(fragment.bytes.clone())?.decode(modules)?;
        let hex: String = fragment.bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        // With `--nocapture`, this is the text for a fixture of a new version.
        println!("{hex}\n{}\n", describe(&rebuilt));
        let checks = [
            ("expressions", expressions(&stage) == expressions(&rebuilt)),
            ("columns", stage.plan.schema() == rebuilt.plan.schema()),
            ("scan", stage.scan.sources == rebuilt.scan.sources),
            ("view", stage.scan.view == rebuilt.scan.view),
            ("keys", stage.keys == rebuilt.keys),
            ("kind", stage.kind == rebuilt.kind),
            ("encoding", Fragment::encode(&rebuilt)?.bytes == fragment.bytes),
        ];
        let failed = checks.into_iter().filter(|(_, holds)| !holds);
        found.extend(failed.map(|(part, _)| format!("{part}:\n{}", describe(&stage))));
    }
    Ok(found)
}

#[tokio::test]
async fn a_node_rebuilds_the_stages_that_the_gateway_has_planned() {
    let modules = Modules::new();
    let node = with_tables(&modules).await;
    let mut failures = Vec::new();
    for sql in QUERIES {
        let found =
            differences(&node, sql, &modules).unwrap_or_else(|error| vec![error.to_string()]);
        failures.extend(found.into_iter().map(|failure| format!("{sql}\n{failure}")));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[test]
fn every_function_of_a_session_can_be_sent() {
    fn survives<F: PartialEq>(
        function: &Arc<F>,
        put: impl Fn(&mut Encoder, &F) -> Result<()>,
        take: impl Fn(&mut Decoder<'_>) -> Result<Arc<F>>,
        modules: &Arc<Modules>,
    ) -> bool {
        let mut encoder = Encoder::default();
        let written = put(&mut encoder, function);
        let from = Reader::new(encoder.out.into());
        let mut decoder = Decoder { from, left: encoder.header, programs: vec![], modules };
        written.and_then(|()| take(&mut decoder)).is_ok_and(|taken| taken == *function)
    }
    let modules = Modules::new();
    let state = session::shared().unwrap();
    let scalar = state.scalar_functions().iter().filter(|(_, function)| {
        let put = Encoder::put_scalar_function;
        !survives(function, put, |from| from.take_scalar_function(), &modules)
    });
    let aggregate = state.aggregate_functions().iter().filter(|(_, function)| {
        let put = Encoder::put_aggregate_function;
        !survives(function, put, |from| from.take_aggregate_function(), &modules)
    });
    let lost = Vec::from_iter(scalar.map(|it| it.0).chain(aggregate.map(|it| it.0)));
    assert!(lost.is_empty(), "these functions would run on the gateway: {lost:?}");
}

/// Returns the fragments of version 1, each with the description of its stage.
fn fixtures() -> Vec<(Bytes, String)> {
    let text = std::fs::read_to_string("testdata/fragments-v1.txt").unwrap();
    let parse = |block: &str| {
        let (hex, description) = block.split_once('\n').unwrap();
        let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        ((0..hex.len()).step_by(2).map(byte).collect(), description.to_owned())
    };
    text.trim_end().split("\n\n").map(parse).collect()
}

#[test]
fn fragments_of_version_1_keep_their_meaning() {
    let modules = Modules::new();
    for (bytes, description) in fixtures() {
        let stage = Fragment::open(bytes.clone()).unwrap().decode(&modules).unwrap();
        assert_eq!(describe(&stage), description);
        assert_eq!(Fragment::encode(&stage).unwrap().bytes, bytes, "{description}");
    }
}

#[test]
fn a_truncated_or_extended_fragment_is_rejected() {
    let modules = Modules::new();
    let decodes = |bytes| Fragment::open(bytes).is_ok_and(|it| it.decode(&modules).is_ok());
    for (bytes, description) in fixtures() {
        assert!(!(0..bytes.len()).any(|length| decodes(bytes.slice(..length))), "{description}");
        assert!(!decodes([&bytes[..], &[0]].concat().into()), "{description}");
    }
}

#[tokio::test]
async fn a_fragment_cannot_exceed_the_cost_that_its_header_states() {
    let modules = Modules::new();
    let node = with_tables(&modules).await;
    let stage = stages(&node, "select a > 2 from t").unwrap().remove(0);
    let bytes = Fragment::of(&stage, &modules).unwrap().bytes;
    assert_eq!(bytes[..5], [VERSION, 0, 0, 3, 2]);
    for (at, reason) in [(3, "invalid number of nodes"), (4, "invalid depth")] {
        let mut understated = bytes.to_vec();
        understated[at] -= 1;
        let error = Fragment::open(understated.into()).unwrap().decode(&modules).unwrap_err();
        assert_eq!(error.to_string(), reason);
    }
}
