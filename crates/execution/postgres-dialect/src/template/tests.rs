//! Tests of which texts share a plan, and that this plan equals their own.

use breccia_postgres_values::Modifier;
use breccia_schema::{Column, ColumnId, Key, Schema};

use super::*;
use crate::catalog::tests::ANN;
use crate::{Catalog, TableColumn, UserTable, analyze, write};

fn with_scope(action: impl FnOnce(&Scope<'_>)) {
    let typed = [
        ("id", Type::INT8),
        ("s", Type::VARCHAR),
        ("n", Type::NUMERIC),
        ("at", Type::TIMESTAMPTZ),
        ("j", Type::JSONB),
        ("small", Type::INT2),
    ];
    let column = |((name, ty), id)| Column::new(ColumnId(id), name, ty, Modifier::NONE);
    let key = Key::Columns { name: "t_pkey".into(), columns: vec![ColumnId(1)] };
    let schema = Schema::new(typed.into_iter().zip(1..).map(column).collect(), Vec::new(), key);
    let mut columns = Vec::from(typed.map(|(name, ty)| TableColumn::new(name, ty)));
    let hidden = |name| TableColumn { is_hidden: true, ..TableColumn::new(name, Type::TEXT) };
    columns.extend(["_key", "_value"].map(hidden));
    let schema = Some(schema.unwrap().into());
    let table = UserTable { id: 1, name: "t".into(), columns, schema, ..UserTable::default() };
    let catalog = &Catalog::new(vec![table.into()]);
    action(&Scope { catalog, session: &ANN, context: &Context::default() });
}

fn template(sql: &str, scope: &Scope<'_>) -> Template {
    Template::new(&Shape::scan(sql).expect(sql), &[], scope).expect(sql).expect(sql)
}

/// Returns the further parameters with which the plan of `first` serves `second`, if it does.
fn reuse(first: &str, second: &str, scope: &Scope<'_>) -> Option<Vec<Value>> {
    let template = template(first, scope);
    let shape = Shape::scan(second)?;
    let fits = shape.outline == Shape::scan(first)?.outline && template.literals.fit(&shape);
    template.literals.bind(&shape, scope.context).filter(|_| fits && !template.reads_clock)
}

fn substitute(expr: &mut Expr, first: usize, values: &[Value]) {
    let mut parts = Vec::new();
    match &mut expr.kind {
        ExprKind::Parameter(index) if *index >= first => {
            expr.kind = ExprKind::Constant(values[*index - first].clone());
        }
        ExprKind::Subquery(subquery) => {
            subquery.query.roots_mut(&mut parts);
            parts.into_iter().for_each(|part| substitute(part, first, values));
        }
        _ => {}
    }
    expr.children_mut().into_iter().for_each(|part| substitute(part, first, values));
}

fn roots(plan: &Planned) -> Vec<Expr> {
    let mut roots = Vec::new();
    match plan {
        Planned::Query(analyzed) => analyzed.query.roots(&mut roots),
        Planned::Write(write) => roots = write.roots(),
    }
    roots.into_iter().cloned().collect()
}

/// Expands each `{a|b}` to `a` in the first text, and to `b` in the second.
fn pair(pattern: &str) -> [String; 2] {
    [0, 1].map(|side| {
        let parts = pattern.split(['{', '}']).zip([false, true].into_iter().cycle());
        parts
            .map(|(it, varies)| if varies { it.split('|').nth(side).unwrap() } else { it })
            .collect()
    })
}

#[test]
fn a_shared_plan_with_its_literals_equals_the_plan_of_the_text() {
    for pattern in [
        "select s from t where id = {1|2}",
        "{/* a */|-- b\n}select s from t where id = -{1|2}{; -- c|/* d */}",
        "select 'é' from t where s = {'a'|'it''s'} and n > {1.5|2e3} limit {1|2} offset {3|0}",
        r"select from t where s like {'a%'|E'b\\%'} and at < {'2020-01-01'|'today'}",
        "select from t where n = .{1|2} and s = 'a'\n{'b'|'c'} and id = {0x1f|1_000}",
        r"select from t where s in ({'a', 'b'|$$'$$, E'\'\v', /* /* */ */ U&'!0061' uescape '!'})",
        "select from t where id in ({1, 2|3,-4 , 5}) and s not in ({'a', 'b'|'c','d','e'})",
        "select from t where n in ({1, 2.5|0.5, 9000000000, 1}) or {'1'|'2'} in ({1,2|3,4,5})",
        "select from t where id in ({1|2}, null, small) or id = any (array[{1|2}, {3|4}, null])",
        "select from t where s in ({'a'|'b'}::varchar, {'c'|'d'}::varchar(1))",
        "select from t where {'a'|'b'} is null or concat({'a'|'b'}, {1|2}) = j[{'k'|'l'}] ->> {0|1}",
        "select from t where row({'a'|'b'}) is null or (id, s) > ({1|2}, {'a'|'b'})",
        "select from t where {'1'|'2'} between id and n and at > now() - interval {'1 day'|'2h'}",
        "select from t a join t b on a.id = b.id + {1|2} where a.s = $1 and b.id = {1|2}",
        "select (select max(id) from t where id < {1|2}), id + 1 from t group by id + 1 order by 2",
        "select from pg_class where relname = {'a'|'b'} and oid = {1|2}",
        "select from t where id > {1|2} and s=? and j ? {'a'|'b'} and n in ({1|2}, ?) limit ?",
        "select id from t where id > {1|2} qualify rank() over (order by n) = 1 limit {1|2}",
        "select b.s from t a asof join t b match_condition (a.id + {1|2} > b.id) where a.n = {1|2}",
        "select from t where try_cast({'1'|'x'} as int) = any ([{1|2}, {3|4}])",
        "update t set small = {1|2}, s = ? where id = ?",
        "values ({1|2}, {'a'|'b'}), ({1.5|2.5}, null)",
        "insert into t values ({1|2}, {'a'|'b'}, {1|2}, {'now'|'epoch'}::timestamptz, {'1'|'[]'})",
        "insert into t (id) values ({1|2}) on conflict (id) do update set n = {3|4} returning id, 5",
        "update t set small = {1|2}, n = n + {1|2} where id = {3|4}",
        "delete from t where id = {'1'|'2'}",
    ] {
        let [first, second] = pair(pattern);
        with_scope(|scope| {
            let values = reuse(&first, &second, scope).expect(pattern);
            let shared = template(&first, scope);
            let own = match parse(&second).unwrap().remove(0) {
                Statement::Query(it) => Planned::Query(analyze(&it, &[], scope).unwrap().into()),
                Statement::Write { syntax, .. } => {
                    Planned::Write(write::analyze(&syntax, &[], scope).unwrap().into())
                }
                other => panic!("{other:?}"),
            };
            let mut exprs = roots(&shared.plan);
            exprs.iter_mut().for_each(|it| substitute(it, shared.parameters.len(), &values));
            assert_eq!(exprs, roots(&own), "{pattern}");
            if let (Planned::Write(shared), Planned::Write(own)) = (&shared.plan, &own) {
                let [shared, own] = [shared, own].map(|it| it.last_write().unwrap());
                let form = |it: &crate::write::TableWrite| {
                    [it.is_by_key(), it.is_light, it.fixed_key.is_some()]
                };
                assert_eq!(form(shared), form(own), "{pattern}");
                assert!(shared.is_by_key() && shared.fixed_key.is_some(), "{pattern}");
            }
        });
    }
}

#[test]
fn texts_whose_analysis_or_conversion_could_differ_share_no_plan() {
    for pattern in [
        "select {1|2} from t",
        "select id, s from t order by {1|2}",
        "select id + 1 from t group by id + {1|2}",
        "select from t where s::varchar({1|2}) = 'a'",
        "select from t where id = {1|9000000000}",
        "select from t where id = {1|'1'}",
        "select from t where id = {'1'|'x'}",
        "select from t where id = -{9000000000|2147483648}",
        "select from t where id in ({1, 2|1, 2.5})",
        "select from t where n = {'1'|'1e131071'}",
        "select from t where j = {'1'|'[1e131071]'}",
        "select from t where at > now() - interval {'1'|'2'} day",
        "select from t where substring({1|2}::text for 1) = s",
        "select from t where at > 'epoch' and id = {1|2} order by at - 'now'",
        "select from pg_class where oid = {'t'|'pg_class'}::regclass",
        "select (select random() where 1 = {2|1}) order by (select random() where 1 = 1)",
        "update t set small = {1|40000} where id = 1",
        "delete from t returning {1|2}",
    ] {
        let [first, second] = pair(pattern);
        with_scope(|scope| assert_eq!(reuse(&first, &second, scope), None, "{pattern}"));
    }
}

#[test]
fn commands_scripts_and_unusual_numbers_have_no_shape() {
    for sql in [
        "",
        "begin",
        "explain select 1",
        "select 1; select 2",
        "select $70000",
        "select x'1'",
        "select 0x1ffffffff",
        "select 9_000_000_000",
        "select 1e131071",
        "select 'a",
        "select \"a",
        "select 1 /* /* */",
        "select 1 /*/",
    ] {
        assert!(Shape::scan(sql).is_none(), "{sql}");
    }
}
