//! One-dimensional arrays, and the catalog's vectors.

mod forms;
mod functions;

pub(crate) use forms::{parse_binary, parse_text, write_binary, write_text};

use crate::limits::check_size;
use crate::{Field, Items, Result, Routine, Type, Value};

pub(crate) const ROUTINES: &[&[Routine]] = &[functions::ROUTINES];

/// Collects the elements of an array within the size of a value.
#[derive(Default)]
pub(crate) struct Builder {
    elements: Vec<Value>,
    bytes: usize,
}

impl Builder {
    pub(crate) fn push(&mut self, element: Value) -> Result<()> {
        self.bytes += element.size_bytes();
        check_size(self.bytes)?;
        self.elements.push(element);
        Ok(())
    }

    pub(crate) fn finish(self) -> Value {
        self.elements.into()
    }
}

pub(crate) fn collect(elements: &mut dyn Iterator<Item = Result<Value>>) -> Result<Value> {
    let mut array = Builder::default();
    for element in elements {
        array.push(element?)?;
    }
    Ok(array.finish())
}

/// Returns the elements of an array as a set. Null has none.
pub(crate) fn items(array: Value) -> Items {
    let Value::Array(elements) = array else { return Box::new(std::iter::empty()) };
    Box::new((0..elements.len()).map(move |index| Ok(elements.get(index).cloned().into())))
}

/// Builds an item of a set from the name, type and value of each field.
pub(crate) fn record(fields: &[(&str, Type, Value)]) -> Value {
    let fields = fields.iter().cloned();
    Value::Record(fields.map(|(name, ty, value)| Field { name: name.into(), ty, value }).collect())
}

fn element_type(ty: Type) -> Type {
    ty.element().unwrap_or(ty)
}

/// Returns the first subscript, which is 0 for a vector.
fn lower_bound(ty: Type) -> i32 {
    ty.is_array.into()
}
