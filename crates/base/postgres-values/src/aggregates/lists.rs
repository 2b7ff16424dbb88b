//! The states of aggregates that keep something of every row.

use serde::{Deserialize, Serialize};

use crate::limits::check_size;
use crate::numbers::whole;
use crate::{Aggregate, Call, Error, Result, SqlState, Type, Value, json, order};

/// Strings or pieces of JSON, each preceded by its delimiter.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Joined {
    bytes: Vec<u8>,
    /// The length of the first delimiter, which is needed only if other rows are put in front.
    start: usize,
}

impl Joined {
    pub(super) fn string(call: &Call<'_>) -> Result<Self> {
        let bytes = |index| match call.value(index)? {
            Value::Null => Ok([].as_slice()),
            Value::Text(text) => Ok(text.as_bytes()),
            value => value.bytes(),
        };
        let delimiter = bytes(1)?;
        Ok(Self { bytes: [delimiter, bytes(0)?].concat(), start: delimiter.len() })
    }

    pub(super) fn json_element(call: &Call<'_>) -> Result<Self> {
        let value = call.value(0)?;
        let is_nested = matches!(value, Value::Array(_) | Value::Record(_));
        let mut text = String::from(if is_nested { ", \n " } else { ", " });
        let start = text.len();
        json::write(value, call.ty(0)?, call.context, &mut text)?;
        Ok(Self { bytes: text.into_bytes(), start })
    }

    pub(super) fn json_member(call: &Call<'_>) -> Result<Self> {
        if call.value(0)?.is_null() {
            let is_json = call.result == Type::JSON;
            let state = if is_json {
                SqlState::NULL_VALUE_NOT_ALLOWED
            } else {
                SqlState::INVALID_PARAMETER_VALUE
            };
            return Err(Error::new(state, "the key of a JSON object must not be null"));
        }
        let mut text = String::from(", ");
        let start = text.len();
        json::write_name(call.value(0)?, call.ty(0)?, call.context, &mut text)?;
        text.push_str(" : ");
        json::write(call.value(1)?, call.ty(1)?, call.context, &mut text)?;
        Ok(Self { bytes: text.into_bytes(), start })
    }

    pub(super) fn merge(&mut self, other: &Self) -> Result<()> {
        check_size(self.bytes.len() + other.bytes.len())?;
        self.bytes.extend_from_slice(&other.bytes);
        Ok(())
    }

    pub(super) fn finish(&self, aggregate: Aggregate, result: Type) -> Result<Value> {
        let bytes = self.bytes.get(self.start..).unwrap_or_default();
        if result == Type::BYTEA {
            return Ok(Value::Bytes(bytes.into()));
        }
        let text = std::str::from_utf8(bytes).map_err(Error::internal)?;
        match aggregate {
            Aggregate::JsonAgg => json::parse(&format!("[{text}]"), result),
            Aggregate::JsonObjectAgg => json::parse(&format!("{{ {text} }}"), result),
            _ => Ok(text.into()),
        }
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.bytes.capacity()
    }
}

/// The last argument of each row, in the order of the rows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct List {
    items: Vec<Value>,
    item_bytes: usize,
    /// The fraction or fractions of a percentile, which are the same in all rows.
    fractions: Value,
}

impl List {
    pub(super) fn of(call: &Call<'_>) -> Result<Self> {
        let last = call.values.len().saturating_sub(1);
        let item = call.value(last)?.clone();
        let fractions = if last > 0 { call.value(0)?.clone() } else { Value::Null };
        Ok(Self { item_bytes: item.size_bytes(), items: vec![item], fractions })
    }

    /// The state of `array_agg`. An array as an item would add a dimension.
    pub(super) fn of_item(call: &Call<'_>) -> Result<Self> {
        match call.value(0)? {
            Value::Null if call.ty(0)?.element().is_some() => {
                Err(Error::new(SqlState::NULL_VALUE_NOT_ALLOWED, "array_agg got a null array"))
            }
            Value::Array(items) if items.is_empty() => {
                Err(Error::new(SqlState::ARRAY_SUBSCRIPT_ERROR, "array_agg got an empty array"))
            }
            _ => Self::of(call),
        }
    }

    pub(super) fn merge(&mut self, mut other: Self) {
        self.items.append(&mut other.items);
        self.item_bytes += other.item_bytes;
    }

    pub(super) fn finish(&self, aggregate: Aggregate, result: Type) -> Result<Value> {
        match (aggregate, &self.fractions) {
            (Aggregate::ArrayAgg, _) => array(&self.items),
            (Aggregate::Mode, _) => {
                let runs = self.items.chunk_by(|a, b| order::compare(a, b, result).is_eq());
                // The reversal makes the first of the longest runs win.
                Ok(runs.rev().max_by_key(|run| run.len()).and_then(<[_]>::first).cloned().into())
            }
            (_, Value::Array(fractions)) => {
                let percentiles =
                    fractions.iter().map(|fraction| self.percentile(aggregate, fraction));
                array(&percentiles.collect::<Result<Vec<_>>>()?)
            }
            (_, fraction) => self.percentile(aggregate, fraction),
        }
    }

    fn percentile(&self, aggregate: Aggregate, fraction: &Value) -> Result<Value> {
        let Value::Float(fraction) = *fraction else {
            return Ok(Value::Null);
        };
        if !(0.0..=1.0).contains(&fraction) {
            let message = format!("percentile value {fraction} is not between 0 and 1");
            return Err(Error::new(SqlState::NUMERIC_VALUE_OUT_OF_RANGE, message));
        }
        let count = self.items.len() as f64;
        if aggregate == Aggregate::PercentileDisc {
            return self.item((fraction * count).ceil() - 1.0).cloned();
        }
        let position = fraction * (count - 1.0);
        let upper = self.item(position.ceil())?;
        let share = position.fract();
        match self.item(position)? {
            lower if share == 0.0 => Ok(lower.clone()),
            Value::Float(lower) => Ok((lower + share * (upper.float()? - lower)).into()),
            lower => {
                let step = upper.interval()?.minus(lower.interval()?)?.times(share)?;
                lower.interval()?.plus(step).map(Value::Interval)
            }
        }
    }

    fn item(&self, position: f64) -> Result<&Value> {
        let index = usize::try_from(whole(position)).unwrap_or(0);
        self.items.get(index).ok_or_else(|| Error::internal("a percentile lies beyond the rows"))
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.item_bytes
    }
}

fn array(items: &[Value]) -> Result<Value> {
    let mut bytes = 0;
    for item in items {
        if matches!(item, Value::Array(_)) {
            return Err(Error::unsupported("an array with several dimensions"));
        }
        bytes += item.size_bytes();
        check_size(bytes)?;
    }
    Ok(Value::Array(items.into()))
}
