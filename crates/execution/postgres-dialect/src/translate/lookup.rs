//! Translates a simple query of one table once, into the grammar of the engine's short path.

use std::sync::{Arc, OnceLock};

use breccia_postgres_values::{Body as RoutineBody, Context, Modifier, Result, Type, Value};

use super::block::direction;
use super::form::{Form, padding};
use super::literal::{Test, identifier, mirrored, spell, without_widening};
use super::program::extract_inputs;
use super::{Translation, VALUE, folded};
use crate::tree::{Body, Column, Distinct, Expr, ExprKind, Query, Source, TableView};
use crate::{Analyzed, Scope, UserTable, evaluate};

/// A query with more tests or larger values is beyond the short path's own limits.
const TESTS_MAX: usize = 32;
const ARGUMENT_BYTES_MAX: usize = 60 << 10;
const LIST_ITEMS_MAX: usize = 1_000;

/// The lookup of a prepared statement, which its first execution compiles.
#[derive(Clone, Debug, Default)]
pub(crate) struct LookupCache(OnceLock<Option<Lookup>>);

/// The value of a placeholder in a [`Translation`].
#[derive(Clone, Debug)]
pub struct Argument {
    /// The name of the engine's parameter type.
    pub type_name: &'static str,
    /// The text of the value, or of each alternative of an `in`. There is at least one.
    pub texts: Vec<String>,
}

/// The outputs of a lookup, which the receiving node computes from the table's columns.
#[derive(Clone, Debug)]
pub struct Projection {
    outputs: Arc<[Expr]>,
    parameters: Vec<Value>,
    context: Context,
}

#[derive(Clone, Debug)]
struct Lookup {
    sql: Arc<str>,
    placeholders: Vec<Placeholder>,
    types: Arc<[Type]>,
    modifiers: Arc<[Option<Modifier>]>,
    outputs: Option<Arc<[Expr]>>,
    needs_folding: bool,
}

#[derive(Clone, Debug)]
struct Placeholder {
    value: Expr,
    form: Form,
    /// `None` for a limit or an offset.
    test: Option<Test>,
}

struct Compiler<'a> {
    table: &'a UserTable,
    columns: &'a [Column],
    names: &'a [String],
    placeholders: Vec<Placeholder>,
    tests: usize,
    /// Whether the key or the first column of an index is tested for equality.
    is_selective: bool,
}

impl LookupCache {
    /// Returns `None` if the query or one of its values needs the general translation.
    pub(super) fn translate(
        &self,
        analyzed: &Analyzed,
        parameters: &[Value],
        scope: &Scope<'_>,
    ) -> Option<Translation> {
        let lookup = self.0.get_or_init(|| Lookup::compile(&analyzed.executed())).as_ref()?;
        if lookup.outputs.is_some() && analyzed.locking().is_some() {
            return None;
        }
        let mut outputs = lookup.outputs.clone();
        if lookup.needs_folding {
            // The general translation reports a constant that fails, even if no row matches.
            let all = lookup.outputs.as_deref()?.iter().map(|it| folded(it, parameters, scope));
            outputs = Some(all.collect::<Result<Arc<[Expr]>>>().ok()?);
        }
        let arguments = lookup.placeholders.iter().map(|it| it.bind(parameters, scope));
        let arguments: Vec<Argument> = arguments.collect::<Option<_>>()?;
        let bytes: usize = arguments.iter().flat_map(|it| &it.texts).map(String::len).sum();
        (bytes <= ARGUMENT_BYTES_MAX).then(|| Translation {
            sql: Arc::clone(&lookup.sql),
            arguments,
            programs: None,
            tables: analyzed.tables.clone(),
            locked_tables: analyzed.locked_tables(),
            types: Arc::clone(&lookup.types),
            modifiers: Arc::clone(&lookup.modifiers),
            projection: outputs.map(|outputs| Projection {
                outputs,
                parameters: parameters.to_vec(),
                context: scope.context.clone(),
            }),
        })
    }
}

impl Projection {
    /// Computes the outputs for one row, one at a time.
    pub fn apply(&self, row: &[Value]) -> impl Iterator<Item = Result<Value>> {
        self.outputs.iter().map(|output| evaluate(output, row, &self.parameters, &self.context))
    }
}

impl Placeholder {
    fn bind(&self, parameters: &[Value], scope: &Scope<'_>) -> Option<Argument> {
        let text = |value: &Value| match self.test {
            Some(test) => spell(&test.adapt(value, scope.context)?, self.form),
            None => u64::try_from(value.int().ok()?).ok().map(|count| count.to_string()),
        };
        let texts = match evaluate(&self.value, &[], parameters, scope).ok()? {
            value if value.size_bytes() > 2 * ARGUMENT_BYTES_MAX => return None,
            Value::Array(items) if (1..=LIST_ITEMS_MAX).contains(&items.len()) => {
                items.iter().map(text).collect::<Option<_>>()?
            }
            value => vec![text(&value)?],
        };
        let type_name = match self.form {
            Form::Bool => "boolean",
            Form::Int => "integer",
            Form::Float => "float",
            Form::Date => "date",
            Form::Timestamp => "timestamp",
            Form::Decimal { .. } => "decimal",
            _ => "text",
        };
        Some(Argument { type_name, texts })
    }
}

impl Lookup {
    fn compile(query: &Query) -> Option<Self> {
        let Body::Select(select) = &query.body else { return None };
        let Some(Source::Table { table, view: TableView::Current, columns, names }) = &select.from
        else {
            return None;
        };
        let is_simple = !query.with_ties
            && select.grouping.is_none()
            && select.windows.is_empty()
            && select.set_calls.is_empty()
            && select.distinct == Distinct::No
            && !select.targets.iter().any(|target| target.contains(&needs_scope));
        if !is_simple {
            return None;
        }
        let mut compiler = Compiler {
            table,
            columns,
            names,
            placeholders: Vec::new(),
            tests: 0,
            is_selective: false,
        };
        let mut outputs = select.targets.get(..query.outputs.len())?.to_vec();
        let inputs = extract_inputs(&mut outputs);
        let mut list =
            inputs.iter().map(|input| compiler.column(input)).collect::<Option<Vec<_>>>()?;
        let value = format!("t.{}", identifier(VALUE));
        let has_document = inputs.iter().any(|input| input.ty == Type::JSONB);
        if has_document && table.schema.is_none() && !list.contains(&value) {
            list.push(value);
        }
        let list = if list.is_empty() {
            compiler.tested_column(select.filter.as_ref()?)?
        } else {
            list.join(", ")
        };
        let mut sql = format!("select {list} from {} as t", identifier(&table.name));
        if let Some(filter) = &select.filter {
            sql += &format!(" where {}", compiler.condition(filter)?);
        }
        for (position, key) in query.order_by.iter().enumerate() {
            let target = select.targets.get(key.target)?;
            Form::stored(compiler.definition(target)?).is_comparable().then_some(())?;
            sql += if position == 0 { " order by " } else { ", " };
            sql += &compiler.column(target)?;
            sql += direction(key.is_descending, key.nulls_first);
        }
        for (clause, count) in [("limit", &query.limit), ("offset", &query.offset)] {
            if let Some(count) = count {
                sql += &format!(" {clause} {}", compiler.placeholder(count, Form::Int, None)?);
            }
        }
        let modifiers = inputs.iter().map(|it| padding(compiler.definition(it)?)).collect();
        let is_plain = inputs.len() == outputs.len()
            && outputs.iter().all(|output| matches!(output.kind, ExprKind::Column(_)));
        // The outputs for many rows are better computed by the shards.
        (is_plain || compiler.is_selective || query.limit.is_some()).then(|| Self {
            sql: sql.into(),
            placeholders: compiler.placeholders,
            types: inputs.iter().map(|input| input.ty).collect(),
            modifiers,
            needs_folding: outputs.iter().any(|output| output.contains(&has_constant_operands)),
            outputs: (!is_plain).then(|| outputs.into()),
        })
    }
}

fn has_constant_operands(expr: &Expr) -> bool {
    let operands = expr.children();
    let is_constant =
        |it: &Expr| !matches!(it.kind, ExprKind::Column(_)) && it.children().is_empty();
    !operands.is_empty() && operands.into_iter().all(is_constant)
}

fn needs_scope(expr: &Expr) -> bool {
    match &expr.kind {
        ExprKind::Subquery(_) => true,
        ExprKind::Call { routine, .. } => matches!(routine.body, RoutineBody::Session),
        _ => Type::of(expr.ty.scalar).is_object(),
    }
}

impl Compiler<'_> {
    fn condition(&mut self, expr: &Expr) -> Option<String> {
        self.tests += 1;
        if self.tests > TESTS_MAX {
            return None;
        }
        match &expr.kind {
            ExprKind::And(parts) => self.connective(parts, " and "),
            ExprKind::Or(parts) => self.connective(parts, " or "),
            ExprKind::IsNull(operand) => Some(format!("{} is null", self.column(operand)?)),
            ExprKind::Not(negated) => match &negated.kind {
                ExprKind::IsNull(operand) => Some(format!("{} is not null", self.column(operand)?)),
                _ => Some(format!("not {}", self.column(negated)?)),
            },
            // Below only `and` and `or`, null rejects a row just as false does.
            ExprKind::IsTruth { operand, truth } => {
                Some(format!("{} = {truth}", self.column(operand)?))
            }
            ExprKind::Call { routine, arguments } => match arguments.as_slice() {
                [left, right] if self.position(without_widening(left)).is_some() => {
                    self.test(left, routine.name, right)
                }
                [left, right] => self.test(right, mirrored(routine.name)?, left),
                _ => None,
            },
            ExprKind::Quantified { operator, is_all, left, array } => match (operator.name, is_all)
            {
                ("=", false) => self.test(left, "in", array),
                ("<>", true) => self.test(left, "not in", array),
                _ => None,
            },
            _ => self.column(expr),
        }
    }

    fn connective(&mut self, parts: &[Expr], separator: &str) -> Option<String> {
        let parts: Vec<_> = parts.iter().map(|part| self.condition(part)).collect::<Option<_>>()?;
        Some(format!("({})", parts.join(separator)))
    }

    fn test(&mut self, operand: &Expr, operator: &'static str, value: &Expr) -> Option<String> {
        let operand = without_widening(operand);
        let position = self.position(operand)?;
        let name = self.names.get(position)?;
        let is_indexed = name == UserTable::KEY
            || self.table.primary_key().first() == Some(&position)
            || self.table.indexes.iter().any(|index| index.columns.first() == Some(name));
        self.is_selective |= is_indexed && matches!(operator, "=" | "in");
        let test = Test { operand: operand.ty, operator, constant: Type::of(value.ty.scalar) };
        let form = Form::stored(*self.columns.get(position)?);
        let value = self.placeholder(value, form, Some(test))?;
        let column = self.column(operand)?;
        match operator {
            "in" | "not in" => Some(format!("{column} {operator} ({value})")),
            "~~" if form == Form::Text => Some(format!("{column} like {value}")),
            "starts_with" => Some(format!("starts_with({column}, {value})")),
            _ => mirrored(operator).map(|_| format!("{column} {operator} {value}")),
        }
    }

    fn placeholder(&mut self, value: &Expr, form: Form, test: Option<Test>) -> Option<String> {
        let reads_rows = |it: &Expr| matches!(it.kind, ExprKind::Column(_) | ExprKind::Subquery(_));
        if value.contains(&reads_rows) || value.is_volatile() {
            return None;
        }
        self.placeholders.push(Placeholder { value: value.clone(), form, test });
        Some(format!("${}", self.placeholders.len()))
    }

    /// Returns a column to select if no output reads one. A column that the filter does not read,
    /// even the key, could make the engine skip further rows.
    fn tested_column(&self, filter: &Expr) -> Option<String> {
        let mut found = None;
        filter.walk(&mut |expr| found = found.take().or_else(|| self.column(expr)));
        found
    }

    fn column(&self, expr: &Expr) -> Option<String> {
        Some(format!("t.{}", identifier(self.names.get(self.position(expr)?)?)))
    }

    fn definition(&self, expr: &Expr) -> Option<Column> {
        self.columns.get(self.position(expr)?).copied()
    }

    fn position(&self, expr: &Expr) -> Option<usize> {
        let ExprKind::Column(id) = expr.kind else { return None };
        self.columns.iter().position(|column| column.id == id)
    }
}
