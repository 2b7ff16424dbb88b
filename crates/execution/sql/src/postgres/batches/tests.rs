//! Compares batches with the interpreter, which PostgreSQL's recorded answers test.

use breccia_postgres_dialect::tree::{Body, ColumnId, Source};
use breccia_postgres_dialect::{Catalog, QuerySyntax, Scope, analyze, evaluate};
use breccia_postgres_values::{Context, Result};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::postgres::arrays::read_row;
use crate::testing::Client;

const COLUMNS: &str = "(select 0::int2, 0, 0::int8, 0::float8, 0::float8, 0.0, 0.0, '') \
                       t(s, i, b, f, g, m, n, x)";
const TYPES: [Type; 8] = [
    Type::INT2,
    Type::INT4,
    Type::INT8,
    Type::FLOAT8,
    Type::FLOAT8,
    Type::NUMERIC,
    Type::NUMERIC,
    Type::TEXT,
];
const SCALARS: [&str; 24] = [
    "s * s + i - b",
    "-s",
    "-b",
    "i / nullif(s, 0) + b % 7",
    "b / i",
    "b % i",
    "b::int",
    "f * g",
    "f / nullif(g, 0) + b",
    "-f - g",
    "m * f",
    "f = g or f < -g",
    "m * n > b and not m <> n",
    "(m * (1 - n) * (1 + n))",
    "case when i > 0 then b when x like 'a%' then i else 0 end",
    "case when g <> 0 then f / g end",
    "coalesce(f, g, 1.5)",
    "x >= 'ab' and i is null",
    "substring(x from 2 for 1)",
    "substr(x, 2) = left(x, 0)",
    "left(x, 1) in ('a', 'b')",
    "i + 1 <> all (array[0, 2, null])",
    "f > any (array[-0.0, 3]::float8[])",
    "m * 2 = any (array[0.02, -5]) or b = all ('{}')",
];
const SUMMANDS: [&str; 4] = [
    "m * (1 - n) * (1 + n)",
    "case when x like 'a_' then m * n when i > 0 then n else 0 end",
    "case when i > 100000 then m end",
    "coalesce(m, n, 0)",
];

/// Analyzes an expression, and folds its constants as a translation does.
fn parsed(text: &str) -> Expr {
    fn prepare(expr: &mut Expr, ids: &[ColumnId]) {
        expr.children_mut().into_iter().for_each(|child| prepare(child, ids));
        if let ExprKind::Column(id) = &mut expr.kind {
            *id = ColumnId(ids.iter().position(|it| it == id).unwrap().try_into().unwrap());
        } else if !expr.reads_columns() {
            let value = evaluate(expr, &[], &[], &Context::default()).unwrap();
            *expr = Expr::constant(value, expr.ty);
        }
    }
    let scope =
        Scope { catalog: &Catalog::default(), session: &Client, context: &Context::default() };
    let syntax = QuerySyntax::parse(&format!("select {text} from {COLUMNS}")).unwrap();
    let Body::Select(mut select) = analyze(&syntax, &[], &scope).unwrap().query.body else {
        panic!("not a select")
    };
    let ids = Vec::from_iter(select.from.iter().flat_map(Source::columns).map(|it| it.id));
    prepare(&mut select.targets[0], &ids);
    select.targets.remove(0)
}

/// Returns ordinary values and nulls, and in some columns also extreme values.
fn columns(random: &mut StdRng) -> Vec<ArrayRef> {
    fn draw<T: Copy>(random: &mut StdRng, ordinary: &[T], extreme: &[T]) -> Vec<Option<T>> {
        let extreme = extreme.choose(random).filter(|_| random.random_ratio(1, 4));
        let values: Vec<T> = ordinary.iter().chain(extreme).copied().collect();
        let value = |_| values.choose(random).copied().filter(|_| random.random_ratio(7, 8));
        (0..ROWS_MIN).map(value).collect()
    }
    let mut integers = |min: i64, max: i64| -> ArrayRef {
        Arc::new(Int64Array::from(draw(random, &[-7, -1, 1, 2, 100], &[0, min, max])))
    };
    let mut columns = vec![
        integers(i16::MIN.into(), i16::MAX.into()),
        integers(i32::MIN.into(), i32::MAX.into()),
        integers(i64::MIN, i64::MAX),
    ];
    for _ in 0..2 {
        let extreme = [0.0, -0.0, 1e-320, f64::MAX, f64::INFINITY, f64::NAN];
        columns.push(Arc::new(Float64Array::from(draw(random, &[-2.5, 0.1, 2.5, 1e9], &extreme))));
    }
    for scale in [2, 3] {
        let units = draw(random, &[-250, 0, 1, 1_000, 12_345], &[1 << 53, 10_i128.pow(37)]);
        columns.push(decimals(units.into(), scale).unwrap());
    }
    columns.push(Arc::new(StringArray::from(draw(random, &["", "ab", "aé", "b"], &["a\n"]))));
    columns
}

fn rows_of(columns: &[ArrayRef], types: &[Type]) -> Vec<Vec<Value>> {
    let row = |at| {
        let mut row = Vec::new();
        read_row(columns, types, at, &mut row).unwrap();
        row
    };
    (0..ROWS_MIN).map(row).collect()
}

/// Checks each batch that `batched` evaluates against the rows' values, and that it evaluates many.
fn check(texts: &[&str], batched: impl Fn(Batch<'_>, &Expr, Result<Vec<Value>>) -> Option<bool>) {
    const BATCHES: usize = 300;
    let mut random = StdRng::seed_from_u64(1);
    for text in texts {
        let expr = parsed(text);
        let mut evaluated = 0;
        for _ in 0..BATCHES {
            let columns = columns(&mut random);
            let rows = rows_of(&columns, &TYPES);
            let expected = rows.iter().map(|row| evaluate(&expr, row, &[], &Context::default()));
            let is_equal =
                batched(Batch::new(&columns, ROWS_MIN).unwrap(), &expr, expected.collect());
            assert_ne!(is_equal, Some(false), "{text}: {rows:?}");
            evaluated += usize::from(is_equal.is_some());
        }
        assert!(evaluated > BATCHES / 3, "{text}: {evaluated}");
    }
}

#[test]
fn a_batch_has_the_values_of_its_rows_or_is_left_to_them() {
    check(&SCALARS, |batch, expr, expected| {
        let found = rows_of(&[batch.values(expr)?], &[expr.ty]).concat();
        Some(expected == Ok(found))
    });
}

#[test]
fn partial_sums_have_the_total_and_the_scale_of_their_rows() {
    let total = |values: Vec<Value>| {
        let numbers = values.into_iter().filter_map(|value| value.numeric().ok().cloned());
        numbers.reduce(|sum, number| sum.plus(&number).unwrap()).map(Value::Numeric)
    };
    check(&SUMMANDS, |batch, expr, expected| {
        Some(expected.map(total) == Ok(total(batch.partial_sums(expr)?)))
    });
}
