//! Translates set operations and the queries of `with`.

use breccia_postgres_values::{Error, Result, Scalar, Type, Value};

use super::Translator;
use super::block::{Block, Sql};
use super::form::Form;
use super::query::Rows;
use crate::tree::{Body, Column, Cte, CteId, Expr, Query, SetOperation, SetOperator, SortKey};

/// A query that can be read in `from`.
#[derive(Clone)]
pub(super) struct NamedRows {
    /// The name of a `with` query, or a subquery in parentheses.
    source: String,
    /// The unqualified names of the outputs, followed by those of the keys in `order`.
    columns: Vec<Sql>,
    order: Vec<SortKey>,
}

impl Translator<'_> {
    /// Returns the `with` clause and a space, or nothing.
    pub(super) fn with(&mut self, ctes: &[Cte]) -> Result<String> {
        let mut definitions = Vec::new();
        for cte in ctes {
            // No table has a space in its name.
            let name = format!("\"{}\"", self.name("with "));
            let text = match &cte.query.body {
                Body::SetOperation(union) if cte.is_recursive => self.recursive(cte, union, &name),
                _ => self.cte(cte, &name),
            }?;
            definitions.push(format!("{name} as ({text})"));
        }
        if definitions.is_empty() {
            return Ok(String::new());
        }
        let recursive = if ctes.iter().any(|cte| cte.is_recursive) { "recursive " } else { "" };
        Ok(format!("with {recursive}{} ", definitions.join(", ")))
    }

    fn cte(&mut self, cte: &Cte, name: &str) -> Result<String> {
        let choices_before = self.arbitrary_choices;
        let repeats_before = self.repeated_reads;
        let Rows { block, targets } = self.rows(&cte.query)?;
        let mut columns = Vec::new();
        let mut list = Vec::new();
        for expr in targets.iter().chain(block.order.iter().map(|key| &key.expr)) {
            let Sql { text, form } = self.expr(expr)?;
            let column = self.name("_c");
            list.push(format!("{text} as {column}"));
            columns.push(Sql { text: column, form });
        }
        // All readers must see the same rows. They must also share a query that repeats another,
        // or a chain of such queries would double the plan at each step.
        if self.arbitrary_choices > choices_before || self.repeated_reads > repeats_before {
            // The engine stores only volatile queries for their readers.
            list.push(format!("random() as {}", self.name("_c")));
        }
        let text = block.select(&list)?;
        self.ctes
            .insert(cte.id, NamedRows { source: name.to_owned(), columns, order: block.order });
        Ok(text)
    }

    fn recursive(&mut self, cte: &Cte, union: &SetOperation, name: &str) -> Result<String> {
        use Scalar::{Bpchar, Interval, Jsonb, Numeric, Record};
        let mut columns = Vec::new();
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
            columns.push(Sql { text: self.name("_c"), form: Form::of(output.ty) });
        }
        if !cte.query.ctes.is_empty() {
            return Err(Error::unsupported("WITH at the start of a recursive query over tables"));
        }
        let named =
            NamedRows { source: name.to_owned(), columns: columns.clone(), order: Vec::new() };
        self.ctes.insert(cte.id, named);
        let mut terms = Vec::new();
        for term in [&union.left, &union.right] {
            let rows = self.rows(term)?;
            terms.push(self.term(&rows, &columns)?);
        }
        Ok(terms.join(if union.is_all { " union all " } else { " union " }))
    }

    /// Returns an operand of a union, whose outputs have these names and forms.
    fn term(&mut self, rows: &Rows, columns: &[Sql]) -> Result<String> {
        let mut list = Vec::new();
        for (target, column) in rows.targets.iter().zip(columns) {
            list.push(format!("{} as {}", self.expr_in(target, column.form)?, column.text));
        }
        Ok(format!("({})", rows.block.select(&list)?))
    }

    pub(super) fn read_cte(&mut self, id: CteId, columns: &[Column]) -> Result<Block> {
        self.repeated_reads += usize::from(!self.read_ctes.insert(id));
        let named =
            self.ctes.get(&id).ok_or_else(|| Error::internal("a WITH query is out of scope"))?;
        Ok(self.read(named.clone(), columns))
    }

    fn read(&mut self, named: NamedRows, outputs: &[Column]) -> Block {
        let table = self.name("t");
        let from = Some(format!("{} {table}", named.source));
        let mut block = Block { from, order: named.order, ..Block::default() };
        let mut columns = outputs.to_vec();
        for key in &mut block.order {
            let column = self.column(key.expr.ty);
            key.expr = column.into();
            columns.push(column);
        }
        for (column, Sql { text, form }) in columns.iter().zip(named.columns) {
            self.bind(&mut block, column.id, Sql { text: format!("{table}.{text}"), form });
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
        let side = self.expr(&rows.targets.remove(0))?.text;
        let last = u8::from(operation.operator == SetOperator::Intersect);
        self.distinct(&mut rows, Some(format!("min({side}) = 0 and max({side}) = {last}")))?;
        Ok(rows)
    }

    pub(super) fn union_all(&mut self, terms: &[Rows]) -> Result<Rows> {
        let mut outputs = Vec::new();
        let mut columns = Vec::new();
        for (at, first) in terms.iter().take(1).flat_map(|term| &term.targets).enumerate() {
            let mut forms = terms.iter().map(|term| Some(self.native(term.targets.get(at)?)?.form));
            let shared = forms.next().flatten().filter(|own| forms.all(|form| form == Some(*own)));
            columns.push(Sql { text: self.name("_c"), form: shared.unwrap_or(Form::of(first.ty)) });
            outputs.push(self.column(first.ty));
        }
        let texts =
            terms.iter().map(|term| self.term(term, &columns)).collect::<Result<Vec<_>>>()?;
        let source = format!("({})", texts.join(" union all "));
        let block = self.read(NamedRows { source, columns, order: Vec::new() }, &outputs);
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
