//! Translates set operations and the queries of `with`.

use std::sync::Arc;

use breccia_postgres_values::{Error, Result, Scalar, Type, Value};

use super::Translator;
use super::algebra::{Operator, Plan, Term};
use super::block::{Block, Typed};
use super::form::Form;
use super::query::Rows;
use crate::tree::{Body, Column, Cte, CteId, Expr, Query, SetOperation, SetOperator, SortKey};

/// The name and form of an output.
type Field = (String, Form);

/// A query of `with`.
#[derive(Clone, Default)]
pub(super) struct NamedRows {
    number: u32,
    /// The outputs, followed by the keys in `order`.
    fields: Vec<Field>,
    order: Vec<SortKey>,
    /// The number of recursive queries around the definition.
    recursions: usize,
    /// Whether the rows are stored if they are read more than once.
    runs_once: bool,
    is_read: bool,
}

impl Translator<'_> {
    /// Translates the queries of `with`, and returns them with their numbers.
    pub(super) fn with(&mut self, ctes: &[Cte]) -> Result<Vec<(u32, Plan)>> {
        let mut definitions = Vec::new();
        for cte in ctes {
            self.generated += 1;
            let mut named = NamedRows {
                number: self.generated,
                recursions: self.recursions,
                ..NamedRows::default()
            };
            let reasons_before = self.reasons_to_store;
            let plan = match &cte.query.body {
                Body::SetOperation(union) if cte.is_recursive => {
                    self.recursive(cte, union, &mut named)
                }
                _ => self.cte(cte, &mut named),
            }?;
            named.runs_once = self.reasons_to_store > reasons_before;
            definitions.push((named.number, plan));
            self.ctes.insert(cte.id, named);
        }
        Ok(definitions)
    }

    fn cte(&mut self, cte: &Cte, named: &mut NamedRows) -> Result<Plan> {
        let Rows { block, targets } = self.rows(&cte.query)?;
        let mut list = Vec::new();
        for expr in targets.iter().chain(block.order.iter().map(|key| &key.expr)) {
            let Typed { term, form } = self.expr(expr)?;
            let name = self.name("_c");
            list.push((term, Some(name.clone())));
            named.fields.push((name, form));
        }
        named.order.clone_from(&block.order);
        block.select(list)
    }

    fn recursive(
        &mut self,
        cte: &Cte,
        union: &SetOperation,
        named: &mut NamedRows,
    ) -> Result<Plan> {
        use Scalar::{Bpchar, Interval, Jsonb, Numeric, Record};
        for output in &cte.query.outputs {
            // Equal values of these types can have different encodings.
            if !union.is_all
                && matches!(output.ty.scalar, Bpchar | Interval | Jsonb | Numeric | Record)
            {
                let feature = format!("a recursive UNION with a column of type {}", output.ty);
                return Err(
                    Error::unsupported(feature).with_hint("Use UNION ALL, or cast the column.")
                );
            }
            named.fields.push((self.name("_c"), Form::of(output.ty)));
        }
        if !cte.query.ctes.is_empty() {
            return Err(Error::unsupported("WITH at the start of a recursive query over tables"));
        }
        self.recursions += 1;
        self.ctes.insert(cte.id, NamedRows { recursions: self.recursions, ..named.clone() });
        let mut term = |query| self.rows(query).and_then(|rows| self.term(&rows, &named.fields));
        let terms = Arc::new([term(&union.left)?, term(&union.right)?]);
        self.recursions -= 1;
        Ok(Plan::Recursion { number: named.number, terms, is_all: union.is_all })
    }

    /// Returns an operand of a union with these outputs.
    fn term(&mut self, rows: &Rows, fields: &[Field]) -> Result<Plan> {
        let mut list = Vec::new();
        for (target, (name, form)) in rows.targets.iter().zip(fields) {
            list.push((self.expr_in(target, *form)?, Some(name.clone())));
        }
        rows.block.select(list)
    }

    pub(super) fn read_cte(&mut self, id: CteId, columns: &[Column]) -> Result<Block> {
        let named = self
            .ctes
            .get_mut(&id)
            .ok_or_else(|| Error::internal("a WITH query is out of scope"))?;
        let was_read = std::mem::replace(&mut named.is_read, true);
        if named.runs_once && (was_read || self.recursions > named.recursions) {
            self.stored.insert(named.number);
        }
        self.reasons_to_store += usize::from(was_read || named.runs_once);
        let NamedRows { number, fields, order, .. } = named.clone();
        Ok(self.read(Plan::Read(number), fields, order, columns))
    }

    fn read(
        &mut self,
        rows: Plan,
        fields: Vec<Field>,
        order: Vec<SortKey>,
        outputs: &[Column],
    ) -> Block {
        let table = self.name("t");
        let mut block = Block { order, ..Block::over(&table, rows) };
        let mut columns = outputs.to_vec();
        for key in &mut block.order {
            let column = self.column(key.expr.ty);
            key.expr = column.into();
            columns.push(column);
        }
        for (column, (name, form)) in columns.iter().zip(fields) {
            self.bind(
                &mut block,
                column.id,
                Typed { term: Term::Column(table.clone(), name), form },
            );
        }
        block
    }

    /// The engine cannot compare encoded values, so every operation groups a `union all`.
    pub(super) fn set_operation(&mut self, operation: &SetOperation) -> Result<Rows> {
        let mut terms = Vec::new();
        for query in operands(operation) {
            terms.push(self.rows(query)?);
        }
        if operation.operator != SetOperator::Union {
            return self.compare_sides(terms, operation);
        }
        let mut rows = self.union_all(&terms)?;
        if !operation.is_all {
            self.distinct(&mut rows, None)?;
        }
        Ok(rows)
    }

    fn compare_sides(&mut self, mut terms: Vec<Rows>, operation: &SetOperation) -> Result<Rows> {
        for (side, term) in (0..).zip(&mut terms) {
            if term.targets.is_empty() {
                term.targets.push(Expr::constant(Value::Bool(true), Type::BOOL));
            }
            term.targets.insert(0, Expr::constant(Value::Int(side), Type::INT8));
        }
        let mut rows = self.union_all(&terms)?;
        if operation.is_all {
            // The nth copy on one side matches the nth copy on the other.
            let copy = self.rank(&mut rows.block, "row_number", &rows.targets)?;
            rows.targets.push(copy.into());
        }
        let side = self.expr(&rows.targets.remove(0))?.term;
        let last = i64::from(operation.operator == SetOperator::Intersect);
        let tests = [("min", 0), ("max", last)].map(|(name, wanted)| {
            Term::call(name, vec![side.clone()], None).infix("=", Term::int(wanted))
        });
        self.distinct(&mut rows, Some(Term::Apply(Operator::And, tests.into())))?;
        Ok(rows)
    }

    pub(super) fn union_all(&mut self, terms: &[Rows]) -> Result<Rows> {
        let mut outputs = Vec::new();
        let mut fields = Vec::new();
        for (at, first) in terms.iter().take(1).flat_map(|term| &term.targets).enumerate() {
            let mut forms = terms.iter().map(|term| Some(self.native(term.targets.get(at)?)?.form));
            let shared = forms.next().flatten().filter(|own| forms.all(|form| form == Some(*own)));
            fields.push((self.name("_c"), shared.unwrap_or(Form::of(first.ty))));
            outputs.push(self.column(first.ty));
        }
        let inputs = terms.iter().map(|term| self.term(term, &fields)).collect::<Result<_>>()?;
        let block = self.read(Plan::Union(inputs), fields, Vec::new(), &outputs);
        Ok(Rows { block, targets: outputs.into_iter().map(Expr::from).collect() })
    }
}

/// Lists the operands. A chain of equal unions is flattened, because the engine limits nesting.
fn operands(mut operation: &SetOperation) -> Vec<&Query> {
    let mut queries = vec![&operation.right];
    while let Query { body: Body::SetOperation(inner), limit: None, offset: None, ctes, .. } =
        &operation.left
        && ctes.is_empty()
        && [operation.operator, inner.operator] == [SetOperator::Union; 2]
        && operation.is_all == inner.is_all
    {
        operation = inner;
        queries.push(&operation.right);
    }
    queries.push(&operation.left);
    queries.reverse();
    queries
}
