//! Arrays and records, with their subscripts and fields.

use std::rc::Rc;

use breccia_postgres_values::{Coercion, Error, Result, SqlState, Type, Value};

use super::analyzer::{Analyzer, NODE_STEPS, Role, check_width};
use super::comparisons::Shared;
use super::fail;
use super::namespace::Named;
use super::overloads::Overload;
use crate::syntax::ast::{Kind, Node};
use crate::tree::{Body, Column, Expr, ExprKind, Output, Query};

/// The fields of a record, if they are known.
pub(super) type Shape = Option<Rc<[Output]>>;

impl<'a> Analyzer<'a> {
    /// Analyzes `array[…]`. A cast that follows it directly decides the type of the elements.
    pub(super) fn array(&mut self, nodes: &'a [Node], element: Option<Type>) -> Result<Expr> {
        let mut items = self.exprs(nodes)?;
        if items.iter().any(|item| item.ty.is_array) {
            return Err(several_dimensions());
        }
        if let Some(element) = element {
            let items: Result<_> = items
                .into_iter()
                .map(|item| self.convert(item, element, Coercion::Explicit))
                .collect();
            return self.build_array(items?, element);
        }
        if items.is_empty() {
            return fail(SqlState::INDETERMINATE_DATATYPE, "cannot determine type of empty array");
        }
        let common = self.unify(items.iter_mut().collect(), "ARRAY")?;
        Ok(Expr { modifier: common.modifier, ..self.build_array(items, common.ty)? })
    }

    pub(super) fn build_array(&mut self, items: Vec<Expr>, element: Type) -> Result<Expr> {
        let constant = |item: &Expr| {
            if let ExprKind::Constant(value) = &item.kind { Some(value.clone()) } else { None }
        };
        let values: Option<Vec<Value>> = items.iter().map(constant).collect();
        let kind =
            values.map_or(ExprKind::Array(items), |values| ExprKind::Constant(values.into()));
        Ok(self.lift_array(Expr::new(kind, array_of(element)?)))
    }

    pub(super) fn subscript(&mut self, array: &'a Node, index: &'a Node) -> Result<Expr> {
        let mut array = self.expr(array)?;
        let index = self.expr(index)?;
        if array.ty == Type::JSONB {
            return self.json_subscript(array, index);
        }
        if array.ty == Type::NAME {
            return self.character_of(array, index);
        }
        let element = element_of(&array)?;
        restore_vector(&mut array);
        let index = Box::new(self.assign(index, Type::INT4, "a subscript")?);
        let item = Expr {
            ty: element_of(&array)?,
            modifier: array.modifier,
            kind: ExprKind::Subscript { array: Box::new(array), index },
        };
        self.convert(item, element, Coercion::Explicit)
    }

    /// The characters of a name count from 0.
    fn character_of(&mut self, name: Expr, index: Expr) -> Result<Expr> {
        let one = || Expr::constant(1.into(), Type::INT4);
        let index = self.assign(index, Type::INT4, "a subscript")?;
        let start = self.apply("+", vec![index, one()])?;
        let character = self.apply("substr", vec![name, start, one()])?;
        self.convert(character, Type::CHAR, Coercion::Explicit)
    }

    fn json_subscript(&mut self, document: Expr, index: Expr) -> Result<Expr> {
        if matches!(document.kind, ExprKind::Subscript { .. }) {
            return Err(several_dimensions());
        }
        if !matches!(index.ty.category(), 'S' | 'X') && !matches!(index.ty, Type::INT2 | Type::INT4)
        {
            return fail(
                SqlState::DATATYPE_MISMATCH,
                "a subscript of jsonb must be an integer or text",
            );
        }
        let step = self.convert(index, Type::TEXT, Coercion::Explicit)?;
        let path = self.build_array(vec![step], Type::TEXT)?;
        self.apply("#>", vec![document, path])
    }

    pub(super) fn slice(
        &mut self,
        array: &'a Node,
        lower: Option<&'a Node>,
        upper: Option<&'a Node>,
    ) -> Result<Expr> {
        let mut array = Box::new(self.expr(array)?);
        let ty = element_of(&array)?.array();
        restore_vector(&mut array);
        let lower = self.slice_bound(lower)?;
        let upper = self.slice_bound(upper)?;
        let slice = Expr {
            ty: element_of(&array)?.array(),
            modifier: array.modifier,
            kind: ExprKind::Slice { array, lower, upper },
        };
        self.convert(slice, ty, Coercion::Explicit)
    }

    fn slice_bound(&mut self, node: Option<&'a Node>) -> Result<Option<Box<Expr>>> {
        let Some(node) = node else { return Ok(None) };
        let bound = self.expr(node)?;
        Ok(Some(Box::new(self.assign(bound, Type::INT4, "a subscript")?)))
    }

    pub(super) fn row(&mut self, nodes: &'a [Node]) -> Result<Expr> {
        let mut fields = Vec::new();
        for mut field in self.expanded(nodes)? {
            if self.is_constant(&field) {
                self.settle(&mut field)?;
            }
            fields.push(Named::new(&format!("f{}", fields.len() + 1), field));
        }
        Ok(record(fields))
    }

    /// Analyzes a list in which `table.*` and `(record).*` stand for several values.
    pub(super) fn expanded(&mut self, nodes: &'a [Node]) -> Result<Vec<Expr>> {
        let mut exprs = Vec::with_capacity(nodes.len());
        for node in nodes {
            match self.expansion(node)? {
                Some(columns) => exprs.extend(columns.into_iter().map(|column| column.expr)),
                None => exprs.push(self.expr(node)?),
            }
            check_width(exprs.len())?;
        }
        Ok(exprs)
    }

    pub(super) fn expansion(&mut self, node: &'a Node) -> Result<Option<Vec<Named>>> {
        let columns = match &*node.kind {
            Kind::Star(table) => self.star(table),
            Kind::ChangedStar(changes) => self.changed_star(changes, node.position),
            Kind::Fields(record) => {
                self.selected_record(record).and_then(|record| self.split_record(record, None))
            }
            _ => return Ok(None),
        };
        node.position.locate(columns).map(Some)
    }

    pub(super) fn field(&mut self, record: &'a Node, name: &str) -> Result<Expr> {
        let record = self.selected_record(record)?;
        let fields = self.fields_of(&record)?;
        let mut found = fields.iter().enumerate().filter(|(_, field)| field.name == name);
        match (found.next(), found.next()) {
            (Some((index, field)), None) => Ok(select_field(record, index, field)),
            (Some(_), Some(_)) => fail(
                SqlState::AMBIGUOUS_COLUMN,
                format!("column reference \"{name}\" is ambiguous"),
            ),
            (None, _) => {
                fail(SqlState::UNDEFINED_COLUMN, format!("the record has no column \"{name}\""))
            }
        }
    }

    pub(super) fn split_record(
        &mut self,
        mut record: Expr,
        shared: Option<&mut Shared>,
    ) -> Result<Vec<Named>> {
        if let ExprKind::Row { names, fields } = record.kind {
            return Ok(names
                .iter()
                .zip(fields)
                .map(|(name, field)| Named::new(name, field))
                .collect());
        }
        let fields = self.fields_of(&record)?;
        if let Some(shared) = shared {
            self.share(&mut record, shared)?;
        }
        // Copies of a subquery would define the same columns.
        if record.has_subquery() {
            return Err(Error::unsupported("expanding a record that a subquery returns"));
        }
        let mut columns = Vec::new();
        for (index, field) in fields.iter().enumerate() {
            self.spend(field.name.len())?;
            columns.push(Named::new(&field.name, select_field(self.copy(&record)?, index, field)));
        }
        Ok(columns)
    }

    fn fields_of(&self, record: &Expr) -> Result<Rc<[Output]>> {
        if record.ty != Type::RECORD {
            return fail(SqlState::WRONG_OBJECT_TYPE, format!("type {} has no fields", record.ty));
        }
        let fields = self
            .shape(record)
            .ok_or_else(|| Error::unsupported("reading the fields of this record"))?;
        self.spend(fields.len())?;
        Ok(fields)
    }

    fn shape(&self, expr: &Expr) -> Shape {
        match &expr.kind {
            _ if expr.ty != Type::RECORD => None,
            ExprKind::Column(_) => self.facts(expr)?.fields.clone(),
            ExprKind::Row { names, fields } => Some(
                names.iter().zip(fields).map(|(name, field)| self.output(name, field)).collect(),
            ),
            ExprKind::Case { branches, otherwise }
                if branches
                    .iter()
                    .all(|branch| branch.result.kind == ExprKind::Constant(Value::Null)) =>
            {
                self.shape(otherwise)
            }
            ExprKind::Call { routine, arguments } if routine.fields.len() > 1 => {
                let types: Vec<Type> = arguments.iter().map(|argument| argument.ty).collect();
                Some(Overload::bind(*routine, &types)?.fields().ok()?.into())
            }
            ExprKind::Subquery(subquery) => self.shapes(&subquery.query).into_iter().next()?,
            _ => None,
        }
    }

    pub(super) fn shapes(&self, query: &Query) -> Vec<Shape> {
        let Body::Select(select) = &query.body else { return Vec::new() };
        select.targets.iter().map(|target| self.shape(target)).collect()
    }

    pub(super) fn output(&self, name: &str, expr: &Expr) -> Output {
        let origin = self.facts(expr).and_then(|facts| facts.origin);
        Output { name: name.to_owned(), ty: expr.ty, modifier: expr.modifier, origin }
    }

    /// Defines a column that holds the value of `expr`.
    pub(super) fn define_like(&mut self, expr: &Expr, role: Role) -> Result<Column> {
        self.define_output(&self.output("", expr), self.shape(expr), role)
    }

    pub(super) fn define_outputs(
        &mut self,
        outputs: &[Output],
        shapes: &[Shape],
        role: Role,
    ) -> Result<Vec<Column>> {
        let mut shapes = shapes.iter().cloned();
        outputs
            .iter()
            .map(|output| self.define_output(output, shapes.next().flatten(), role))
            .collect()
    }

    fn define_output(&mut self, output: &Output, shape: Shape, role: Role) -> Result<Column> {
        self.spend(NODE_STEPS + output.name.len())?;
        let column = self.define(output.ty, output.modifier, role)?;
        if let Some(facts) = self.columns.last_mut() {
            facts.origin = output.origin;
            facts.fields = shape;
        }
        Ok(column)
    }
}

pub(super) fn record(columns: Vec<Named>) -> Expr {
    let (names, fields) = columns.into_iter().map(|column| (column.name, column.expr)).unzip();
    Expr::new(ExprKind::Row { names, fields }, Type::RECORD)
}

fn select_field(mut record: Expr, index: usize, field: &Output) -> Expr {
    if let ExprKind::Row { fields, .. } = &mut record.kind
        && index < fields.len()
    {
        return fields.swap_remove(index);
    }
    Expr {
        kind: ExprKind::Field { record: Box::new(record), index },
        ty: field.ty,
        modifier: field.modifier,
    }
}

pub(super) fn array_of(element: Type) -> Result<Type> {
    if element.is_array {
        return Err(several_dimensions());
    }
    if element.array().oid() == 0 {
        return fail(SqlState::UNDEFINED_OBJECT, format!("there is no array of type {element}"));
    }
    Ok(element.array())
}

fn element_of(array: &Expr) -> Result<Type> {
    match array.ty.element() {
        Some(element) => Ok(element),
        None if matches!(array.kind, ExprKind::Subscript { .. }) => Err(several_dimensions()),
        None if array.ty == Type::NAME => Err(Error::unsupported("a slice of a name")),
        None => fail(SqlState::DATATYPE_MISMATCH, format!("cannot subscript type {}", array.ty)),
    }
}

/// Returns the vector that `expr` casts to an array. In PostgreSQL, such an array counts from 0.
fn cast_vector(expr: &Expr) -> Option<&Expr> {
    match &expr.kind {
        ExprKind::Cast(operand) if expr.ty.is_array && operand.ty.element().is_some() => {
            if operand.ty.is_array { cast_vector(operand) } else { Some(operand) }
        }
        _ => None,
    }
}

/// Undoes the cast of a vector to an array, where the subscripts matter.
pub(super) fn restore_vector(expr: &mut Expr) {
    if let Some(vector) = cast_vector(expr) {
        *expr = vector.clone();
    }
}

/// Rejects a vector that is cast to an array, unless its use is independent of the subscripts.
pub(super) fn check_vector_casts(expr: &Expr) -> Result<()> {
    let ignores_bounds = match &expr.kind {
        ExprKind::Quantified { .. } | ExprKind::IsNull(_) => true,
        ExprKind::Cast(_) => expr.ty.is_array,
        ExprKind::Call { routine, .. } => {
            routine.name.contains("json")
                || matches!(
                    routine.name,
                    "array_to_string" | "array_length" | "cardinality" | "@>" | "<@" | "&&"
                )
        }
        _ => false,
    };
    if ignores_bounds {
        Ok(())
    } else {
        expr.children().into_iter().try_for_each(require_ordinary_bounds)
    }
}

pub(super) fn require_ordinary_bounds(expr: &Expr) -> Result<()> {
    if cast_vector(expr).is_some() {
        return Err(Error::unsupported("an array whose subscripts start at 0")
            .with_hint("Use the vector itself, or its slice [:]."));
    }
    Ok(())
}

fn several_dimensions() -> Error {
    Error::unsupported("an array with several dimensions")
}
