//! Plans that serve every statement of one [`Shape`], whatever its literals are.
//!
//! The analyzer turns literals into parameters without seeing their values, and records each
//! conversion that it would have applied to a constant. [`Literals::bind`] repeats those steps for
//! another text. All other literals are *fixed*: the plan serves only texts that spell them alike.

#[cfg(test)]
mod tests;

use breccia_postgres_values::{Coercion, Context, Result, Scalar, Type, Value};

use crate::analyze::{Analyzer, Folding, Lifting, number_value};
use crate::syntax::{Literal, Shape};
use crate::tree::{Expr, ExprKind};
use crate::write::Write;
use crate::{Analyzed, Scope, Statement, parse};

/// A document with more arrays and objects could be nested too deeply for a small stack.
const CONTAINERS_MAX: usize = 64;

/// The plan of a statement, and the way to compute its further parameters from literals.
///
/// It depends on the catalog, the user, the database's name, the search path and the time zone.
#[derive(Debug)]
pub struct Template {
    /// The plan. Its parameters are those of the text, followed by the results of `literals`.
    pub plan: Planned,
    /// The types of the parameters that the client binds.
    pub parameters: Vec<Type>,
    /// The treatment of the literals.
    pub literals: Literals,
    /// Whether the plan holds a constant such as `'today'`, so that it must not be used again.
    pub reads_clock: bool,
}

/// The plan of a [`Template`].
#[derive(Debug)]
pub enum Planned {
    /// A query.
    Query(Box<Analyzed>),
    /// `insert`, `update` or `delete`.
    Write(Box<Write>),
}

/// The literals that a plan requires, and the steps that turn the others into parameters.
#[derive(Debug)]
pub struct Literals {
    /// The position and the spelling of each fixed literal.
    pub(crate) fixed: Vec<(usize, Box<str>)>,
    /// The index of the parameter that the first step computes.
    pub(crate) first: usize,
    pub(crate) steps: Vec<Step>,
}

/// The computation of one parameter. `literal` is a position in the shape.
#[derive(Debug)]
pub(crate) enum Step {
    /// A number or a string, as it is written.
    Scalar { literal: usize, is_negated: bool },
    /// The items of a list, as an array.
    List { literal: usize, element: Type },
    /// The conversion of an earlier parameter.
    Convert { parameter: usize, from: Type, to: Type, folding: Folding },
    /// An array of constants and earlier parameters.
    Array(Vec<Expr>),
}

impl Template {
    /// Parses and analyzes the text of a shape. Returns `None` unless it is one query or write.
    ///
    /// # Errors
    /// Those of [`parse`] and [`analyze`](crate::analyze()).
    pub fn new(
        shape: &Shape<'_>,
        declared: &[Option<Type>],
        scope: &Scope<'_>,
    ) -> Result<Option<Self>> {
        let statements = parse(shape.text)?;
        let [statement] = statements.as_slice() else { return Ok(None) };
        let placeholders = match statement {
            Statement::Query(syntax) => syntax.0.placeholders,
            Statement::Write { syntax, .. } => syntax.placeholders,
            _ => 0,
        };
        let analyze = |lifting| Self::analyze(statement, lifting, declared, scope);
        // Only an analysis that sees the values can tell whether a failure is real.
        analyze(Lifting::new(shape, declared.len().max(placeholders)))
            .or_else(|_| analyze(Lifting::none(shape)))
    }

    fn analyze<'a>(
        statement: &'a Statement,
        lifting: Lifting<'a>,
        declared: &[Option<Type>],
        scope: &Scope<'a>,
    ) -> Result<Option<Self>> {
        let mut analyzer = Analyzer::declaring(*scope, declared);
        analyzer.start_lifting(lifting);
        let plan = match statement {
            Statement::Query(syntax) => Planned::Query(Box::new(analyzer.analyzed(syntax)?)),
            Statement::Write { command: None, syntax } => {
                Planned::Write(Box::new(analyzer.write(syntax)?))
            }
            _ => return Ok(None),
        };
        analyzer.into_template(plan).map(Some)
    }
}

impl Literals {
    /// Whether a text with the template's outline also has its fixed literals.
    #[must_use]
    pub fn fit(&self, shape: &Shape<'_>) -> bool {
        self.fixed_in(shape).eq(self.fixed.iter().map(|(_, source)| &**source))
    }

    /// Returns the literals of another text in the places where this template's are fixed.
    pub fn fixed_in<'a>(&self, shape: &Shape<'a>) -> impl Iterator<Item = &'a str> {
        self.fixed.iter().filter_map(|(index, _)| Some(shape.literals.get(*index)?.source))
    }

    /// Whether two templates with one outline have their fixed literals in the same places.
    #[must_use]
    pub fn are_placed_like(&self, other: &Self) -> bool {
        self.fixed.iter().map(|it| it.0).eq(other.fixed.iter().map(|it| it.0))
    }

    /// Computes the further parameters for a text that fits. This is light work.
    ///
    /// Returns `None` if a literal is invalid or slow to convert. The text must then be analyzed.
    #[must_use]
    pub fn bind(&self, shape: &Shape<'_>, context: &Context) -> Option<Vec<Value>> {
        let mut values: Vec<Value> = Vec::with_capacity(self.steps.len());
        for step in &self.steps {
            let earlier = |index: usize| values.get(index.checked_sub(self.first)?);
            let value = match step {
                Step::Scalar { literal, is_negated } => {
                    scalar(shape.literals.get(*literal)?, *is_negated, context)
                }
                Step::List { literal, element } => {
                    let items = shape.literals.get(*literal)?.items.iter();
                    let items = items.map(|item| list_item(item, *element, context));
                    items.collect::<Option<_>>().map(Value::Array)
                }
                Step::Convert { parameter, from, to, folding } => {
                    convert(earlier(*parameter)?, *from, *to, *folding, context)
                }
                Step::Array(items) => {
                    let items = items.iter().map(|item| match &item.kind {
                        ExprKind::Constant(value) => Some(value.clone()),
                        ExprKind::Parameter(index) => earlier(*index).cloned(),
                        _ => None,
                    });
                    items.collect::<Option<_>>().map(Value::Array)
                }
            }?;
            values.push(value);
        }
        Some(values)
    }

    /// Estimates the size in memory.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        let fixed: usize = self.fixed.iter().map(|it| size_of_val(it) + it.1.len()).sum();
        // Each step can be an item of an array, and has a type in the plan.
        fixed + self.steps.len() * (size_of::<Step>() + size_of::<Expr>())
    }
}

fn scalar(literal: &Literal<'_>, is_negated: bool, context: &Context) -> Option<Value> {
    if literal.ty == Type::UNKNOWN {
        return Some(Value::from(&*literal.content));
    }
    let negated = is_negated.then(|| format!("-{}", literal.source));
    let (value, ty) = number_value(negated.as_deref().unwrap_or(literal.source), context).ok()?;
    // The least integer has a narrower type than its digits.
    (ty == literal.ty).then_some(value)
}

fn list_item(item: &Literal<'_>, element: Type, context: &Context) -> Option<Value> {
    let value = scalar(item, false, context)?;
    if item.ty == element {
        return Some(value);
    }
    convert(&value, item.ty, element, Folding::of(item.ty, element, Coercion::Implicit)?, context)
}

fn convert(
    value: &Value,
    from: Type,
    to: Type,
    folding: Folding,
    context: &Context,
) -> Option<Value> {
    if folding == Folding::Parse && is_slow_to_parse(value.text().ok()?, to) {
        return None;
    }
    folding.apply(value, from, to, context).ok()
}

/// A number as short as `1e131071` takes milliseconds to expand.
fn is_slow_to_parse(text: &str, ty: Type) -> bool {
    // A string such as a UUID can look like an exponent, but does not end like one.
    let is_long_exponent = |rest: &str| {
        let after = rest.trim_start_matches(|it: char| it.is_ascii_digit() || it == '+');
        rest.len() - after.len() > 2
            && !after.starts_with(|it: char| it.is_ascii_alphabetic() || matches!(it, '-' | '"'))
    };
    match ty.scalar {
        Scalar::Numeric => text.contains(['e', 'E']),
        Scalar::Json | Scalar::Jsonb => {
            ty.is_array
                || text.matches(['[', '{']).count() > CONTAINERS_MAX
                || text.split(['e', 'E']).skip(1).any(is_long_exponent)
        }
        _ => false,
    }
}
