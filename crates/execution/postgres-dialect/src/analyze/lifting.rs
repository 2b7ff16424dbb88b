//! Turns literals into parameters, so that one plan serves all their values.
//!
//! Such a *lifted* literal must get the treatment of a constant: where the analyzer would compute a
//! new constant from it, it adds a parameter and a [`Step`]. Where it needs the value itself, it
//! calls [`Analyzer::give_up_lifting`], and the statement is analyzed again with fixed literals.

use std::cell::Cell;
use std::collections::HashMap;

use breccia_postgres_values::{Context, Error, Result, Timestamp, Type, Value, text};

use super::analyzer::{Analyzer, Clause};
use super::coercion::{Folding, common_type};
use super::containers::array_of;
use crate::syntax::Shape;
use crate::syntax::ast::{Kind, Node};
use crate::template::{Literals, Planned, Step, Template};
use crate::tree::{Expr, ExprKind};

/// The clauses whose expressions never give a name, a position or a group.
const CLAUSES: [&str; 6] = ["WHERE", "JOIN/ON", "UPDATE", "VALUES", "LIMIT", "OFFSET"];

/// Moves a time to another year, day and microsecond.
const CLOCK_SHIFT_MICROS: i64 = 400 * 86_400_000_000 + 1;

/// The state of an analysis whose result becomes a [`Template`].
pub(crate) struct Lifting<'a> {
    shape: &'a Shape<'a>,
    /// The literals that may be lifted, by their position in characters.
    candidates: HashMap<u32, usize>,
    is_lifted: Vec<bool>,
    /// The index of the parameter that the first step computes.
    first: usize,
    steps: Vec<Step>,
    has_given_up: bool,
    reads_clock: Cell<bool>,
}

impl<'a> Lifting<'a> {
    /// `declared` is the number of parameters whose types the client has listed, or of `?`.
    pub(crate) fn new(shape: &'a Shape<'a>, declared: usize) -> Self {
        let positions = shape.text.char_indices().zip(1..);
        let mut starts = shape.literals.iter().map(|literal| literal.start).peekable();
        let found = positions.filter(|((offset, _), _)| starts.next_if_eq(offset).is_some());
        Self {
            candidates: found.map(|(_, position)| position).zip(0..).collect(),
            first: declared.max(shape.parameters),
            ..Self::none(shape)
        }
    }

    /// Leaves all literals fixed.
    pub(crate) fn none(shape: &'a Shape<'a>) -> Self {
        Self {
            shape,
            candidates: HashMap::new(),
            is_lifted: vec![false; shape.literals.len()],
            first: 0,
            steps: Vec::new(),
            has_given_up: false,
            reads_clock: Cell::new(false),
        }
    }

    /// Returns the scanned literal from which the parser has made a node, and whether it has added
    /// a sign.
    fn find(&self, node: &Node) -> Option<(usize, bool)> {
        let (content, is_negated) = match &*node.kind {
            Kind::Number(digits) => {
                digits.strip_prefix('-').map_or((&**digits, false), |it| (it, true))
            }
            Kind::String(text) => (&**text, false),
            _ => return None,
        };
        let index = *self.candidates.get(&(node.position.0 + u32::from(is_negated)))?;
        let literal = self.shape.literals.get(index)?;
        let is_same = literal.items.is_empty()
            && (literal.ty == Type::UNKNOWN) == matches!(*node.kind, Kind::String(_))
            && literal.content == content;
        is_same.then_some((index, is_negated))
    }

    /// Returns the scanned list from which the parser has made these nodes.
    fn find_list(&self, nodes: &[Node]) -> Option<usize> {
        let index = *self.candidates.get(&nodes.first()?.position.0)?;
        let items = &self.shape.literals.get(index)?.items;
        let are_same = nodes.iter().zip(items).all(|(node, item)| {
            matches!(&*node.kind, Kind::Number(it) | Kind::String(it) if item.content == **it)
        });
        (are_same && items.len() == nodes.len()).then_some(index)
    }

    /// Marks a literal as lifted, and returns its type.
    fn take(&mut self, index: usize) -> Option<Type> {
        // The parser can give a literal of its own the position of another.
        self.has_given_up |= std::mem::replace(self.is_lifted.get_mut(index)?, true);
        Some(self.shape.literals.get(index)?.ty)
    }
}

impl<'a> Analyzer<'a> {
    pub(crate) fn start_lifting(&mut self, lifting: Lifting<'a>) {
        self.parameters.resize(self.parameters.len().max(lifting.first), Type::UNKNOWN);
        self.lifting = Some(lifting);
    }

    pub(crate) fn into_template(self, plan: Planned) -> Result<Template> {
        let parameters = self.bound_parameters().to_vec();
        let lifting = self.lifting.filter(|it| !it.has_given_up).ok_or_else(needs_values)?;
        let literals = lifting.shape.literals.iter().zip(&lifting.is_lifted).enumerate();
        let fixed = literals.filter(|(_, (_, is_lifted))| !**is_lifted);
        let fixed = fixed.map(|(index, (literal, _))| (index, literal.source.into())).collect();
        let literals = Literals { fixed, first: lifting.first, steps: lifting.steps };
        Ok(Template { plan, parameters, literals, reads_clock: lifting.reads_clock.get() })
    }

    /// The types of the parameters that the client binds.
    pub(super) fn bound_parameters(&self) -> &[Type] {
        let lifted = self.lifting.as_ref().map_or(0, |lifting| lifting.steps.len());
        self.parameters.get(..self.parameters.len() - lifted).unwrap_or_default()
    }

    /// Whether an expression is a constant, or would be one if no literal were lifted.
    pub(super) fn is_constant(&self, expr: &Expr) -> bool {
        match expr.kind {
            ExprKind::Constant(_) => true,
            ExprKind::Parameter(index) => index >= self.bound_parameters().len(),
            _ => false,
        }
    }

    /// Returns a parameter for a node, if it is a literal that can be lifted.
    pub(super) fn lift(&mut self, node: &Node) -> Option<Expr> {
        let lifting = self.lifting_here()?;
        let (literal, is_negated) = lifting.find(node)?;
        let ty = lifting.take(literal)?;
        self.add_step(Step::Scalar { literal, is_negated }, ty)
    }

    /// Returns one array for the list of `in`, if it has a common type with the left operand.
    pub(super) fn lift_list(&mut self, left: Type, nodes: &[Node]) -> Option<Expr> {
        let lifting = self.lifting_here()?;
        let literal = lifting.find_list(nodes)?;
        let item = lifting.shape.literals.get(literal)?.ty;
        let element = common_type(&[left, item], "IN").ok()?;
        let ty = array_of(element).ok()?;
        if element == Type::RECORD || element.is_object() {
            return None;
        }
        lifting.take(literal)?;
        self.add_step(Step::List { literal, element }, ty)
    }

    /// Returns one parameter for an array whose items are all constants or lifted.
    pub(super) fn lift_array(&mut self, array: Expr) -> Expr {
        match &array.kind {
            ExprKind::Array(items) if items.iter().all(|item| self.is_constant(item)) => {
                self.add_step(Step::Array(items.clone()), array.ty).unwrap_or(array)
            }
            _ => array,
        }
    }

    /// Converts the lifted literal that is the parameter with this index.
    pub(super) fn convert_lifted(
        &mut self,
        parameter: usize,
        from: Type,
        to: Type,
        folding: Folding,
    ) -> Result<Expr> {
        // The name of an object is looked up during the analysis.
        if Type::of(to.scalar).is_object() {
            self.give_up_lifting();
        }
        self.add_step(Step::Convert { parameter, from, to, folding }, to).ok_or_else(needs_values)
    }

    /// Notes that the analysis depends on the values of the literals that were lifted so far.
    pub(super) fn give_up_lifting(&mut self) {
        if let Some(lifting) = &mut self.lifting {
            lifting.has_given_up |= !lifting.steps.is_empty();
        }
    }

    /// Notes whether a fixed literal, such as `'now'`, would have another value at another time.
    pub(super) fn note_clock(&self, text: &str, ty: Type, value: &Value) {
        let Some(lifting) = &self.lifting else { return };
        if Type::of(ty.scalar).is_datetime() {
            let context = self.scope.context;
            let shift = |time: Timestamp| Timestamp(time.0.saturating_add(CLOCK_SHIFT_MICROS));
            let later = Context {
                transaction_time: shift(context.transaction_time),
                statement_time: shift(context.statement_time),
                ..context.clone()
            };
            if text::parse(text, ty, &later).as_ref() != Ok(value) {
                lifting.reads_clock.set(true);
            }
        }
    }

    fn lifting_here(&mut self) -> Option<&mut Lifting<'a>> {
        let Clause::Scalar(clause) = self.level.clause else { return None };
        self.lifting.as_mut().filter(|_| CLAUSES.contains(&clause))
    }

    fn add_step(&mut self, step: Step, ty: Type) -> Option<Expr> {
        self.lifting.as_mut()?.steps.push(step);
        self.parameters.push(ty);
        Some(Expr::new(ExprKind::Parameter(self.parameters.len() - 1), ty))
    }
}

/// No client sees this error, because an analysis with fixed literals follows.
fn needs_values() -> Error {
    Error::internal("the analysis needs the values of the literals")
}
