//! Gives a compiled statement the values of one execution.

use breccia_types::{ColumnType, NodeClock};

use super::condition::{Condition, Test};
use super::datum::Datum;
use super::selection::{Input, Selection};
use super::statement::Statement;
use super::syntax::Operand;
use crate::limits::{SHORT_PARAMETER_BYTES_MAX, SHORT_ROWS_MAX};
use crate::parameter::{Kind, Parameter};

struct Binder<'a> {
    inputs: &'a [Input],
    parameters: &'a [Parameter],
    clock: &'a NodeClock,
    /// The value of `now()`, once it has been needed.
    now_micros: Option<i64>,
}

/// Returns `None` if a value is invalid, or needs the full path's rules for types and nulls.
pub(super) fn bind(
    statement: &Statement,
    parameters: &[Parameter],
    clock: &NodeClock,
) -> Option<Selection> {
    let Statement { select, inputs, .. } = statement;
    let mut used = select.placeholders.iter();
    used.try_fold(SHORT_PARAMETER_BYTES_MAX, |left, index| {
        left.checked_sub(parameters.get(*index)?.bytes())
    })?;
    if parameters.len() != statement.parameters {
        return None;
    }
    let mut binder = Binder { inputs, parameters, clock, now_micros: None };
    let offset = select.offset.as_ref().map_or(Some(0), |offset| binder.count(offset))?;
    let fetch = match &select.limit {
        Some(limit) => Some(offset + binder.count(limit).filter(|limit| *limit > 0)?),
        None => None,
    };
    if fetch.is_some_and(|rows| rows > SHORT_ROWS_MAX) {
        return None;
    }
    Some(Selection {
        inputs: inputs.clone(),
        filter: binder.conditions(&select.filter)?,
        order: select.order.clone(),
        offset,
        fetch,
    })
}

impl<'a> Binder<'a> {
    fn conditions(&mut self, parts: &'a [Condition<Operand>]) -> Option<Vec<Condition<Datum>>> {
        parts.iter().map(|part| self.condition(part)).collect()
    }

    fn condition(&mut self, condition: &'a Condition<Operand>) -> Option<Condition<Datum>> {
        Some(match condition {
            Condition::All(parts) => Condition::All(self.conditions(parts)?),
            Condition::Any(parts) => Condition::Any(self.conditions(parts)?),
            Condition::Test(column, test) => Condition::Test(*column, self.test(*column, test)?),
        })
    }

    fn test(&mut self, column: usize, test: &'a Test<Operand>) -> Option<Test<Datum>> {
        let input = self.inputs.get(column)?;
        let of = input.column_type();
        Some(match test {
            Test::Compare(comparison, value) => Test::Compare(*comparison, self.value(value, of)?),
            Test::In(items) => Test::In(self.list(items, of)?),
            Test::NotIn(items) => Test::NotIn(self.list(items, of)?),
            Test::Like(pattern) => starts_with(prefix_of(self.value(pattern, of)?.as_text()?)?)?,
            Test::StartsWith(prefix) => starts_with(self.value(prefix, of)?.as_text()?.to_owned())?,
            // The full path does not read a column for this test if it cannot be null.
            Test::IsNull | Test::IsNotNull if !matches!(input, Input::Member(_)) => return None,
            Test::IsNull => Test::IsNull,
            Test::IsNotNull => Test::IsNotNull,
        })
    }

    fn list(&self, items: &'a [Operand], of: ColumnType) -> Option<Vec<Datum>> {
        let mut values = Vec::new();
        for item in items {
            match self.constant(item)? {
                Kind::List(list) => {
                    for parameter in list {
                        values.push(Datum::of_constant(parameter.kind(), of)?);
                    }
                }
                constant => values.push(Datum::of_constant(constant, of)?),
            }
        }
        values.sort_unstable();
        values.dedup();
        (1..=SHORT_ROWS_MAX).contains(&values.len()).then_some(values)
    }

    fn value(&mut self, operand: &'a Operand, of: ColumnType) -> Option<Datum> {
        if matches!(operand, Operand::Now) && of == ColumnType::Timestamp {
            let now = self.now_micros.get_or_insert_with(|| self.clock.now().as_micros());
            return Some(Datum::number(*now));
        }
        Datum::of_constant(self.constant(operand)?, of)
    }

    fn count(&self, operand: &'a Operand) -> Option<usize> {
        let (Kind::Number(text) | Kind::Untyped(text)) = self.constant(operand)? else {
            return None;
        };
        text.parse::<usize>()
            .ok()
            .filter(|count| *count <= SHORT_ROWS_MAX && !text.starts_with('+'))
    }

    fn constant(&self, operand: &'a Operand) -> Option<&'a Kind> {
        match operand {
            Operand::Literal(value) => Some(value.kind()),
            Operand::Placeholder(index) => self.parameters.get(*index).map(Parameter::kind),
            Operand::Now => None,
        }
    }
}

fn starts_with(prefix: String) -> Option<Test<Datum>> {
    (!prefix.is_empty()).then_some(Test::StartsWith(Datum::Text(prefix)))
}

/// Returns the prefix of a `like` pattern whose only wildcard is a final `%`.
fn prefix_of(pattern: &str) -> Option<String> {
    let mut prefix = String::new();
    let mut characters = pattern.strip_suffix('%')?.chars();
    while let Some(character) = characters.next() {
        prefix.push(match character {
            '%' | '_' => return None,
            '\\' => characters.next().filter(|escaped| *escaped == '_')?,
            other => other,
        });
    }
    Some(prefix)
}
