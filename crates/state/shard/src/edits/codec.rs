//! The byte format of actions, their programs and their arguments. Fields are written in the order
//! of their declaration, and the enclosing command has the version.

use std::sync::Arc;

use breccia_schema::{Assignment, Program, Value, put_values, take_values};
use breccia_types::edit::{Action, Edit, IfAbsent, IfPresent, Report};
use breccia_types::wire::{DecodeError, Reader, Writer};
use bytes::Bytes;

use crate::kv::codec::{put_expiry, take_expiry};

/// The programs of an [`Action`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Programs {
    /// The condition without which an existing row stays unchanged.
    pub filter: Option<Program>,
    /// The assignments of [`IfPresent::Update`].
    pub assignments: Vec<Assignment>,
}

impl Programs {
    /// Returns the value for [`Action::programs`].
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        if self.filter.is_some() || !self.assignments.is_empty() {
            let mut to = Writer::new(&mut out);
            to.put_option(self.filter.as_ref(), |to, filter| filter.put(to));
            to.put_many(&self.assignments, |to, assignment| assignment.put(to));
        }
        out.into()
    }

    pub(super) fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        if bytes.is_empty() {
            return Ok(Self::default());
        }
        let mut from = Reader::new(bytes.clone());
        let filter = from.take_option(Program::take)?;
        let assignments = from.take_many(1, Assignment::take)?;
        from.finish().map(|()| Self { filter, assignments })
    }
}

/// Returns the value for [`Action::arguments`] or [`Edit::arguments`].
#[must_use]
pub fn encode_arguments(values: &[Value]) -> Bytes {
    let mut out = Vec::with_capacity(size_of_val(values));
    if !values.is_empty() {
        put_values(&mut Writer::new(&mut out), values);
    }
    out.into()
}

pub(super) fn decode_arguments(bytes: &Bytes) -> Result<Vec<Value>, DecodeError> {
    if bytes.is_empty() {
        return Ok(Vec::new());
    }
    let mut from = Reader::new(bytes.clone());
    let values = take_values(&mut from)?;
    from.finish().map(|()| values)
}

/// Tracks the action in a sequence of edits, which is sent and decoded only where it changes.
#[derive(Debug, Default)]
pub struct LastAction(pub(crate) Option<Arc<Action>>);

impl LastAction {
    /// Returns the action of the next edit, unless the preceding edit shares it.
    pub fn advance<'e>(&mut self, edit: &'e Edit) -> Option<&'e Action> {
        if self.0.as_ref().is_some_and(|last| Arc::ptr_eq(last, &edit.action)) {
            return None;
        }
        self.0 = Some(Arc::clone(&edit.action));
        Some(&edit.action)
    }
}

/// Writes an action.
pub(crate) fn put_action(to: &mut Writer<'_>, action: &Action) {
    to.put_option(action.revision, Writer::put_varint);
    to.put_bool(action.if_absent == IfAbsent::Insert);
    to.put_u8(match action.if_present {
        IfPresent::Skip => 0,
        IfPresent::Fail => 1,
        IfPresent::Update => 2,
        IfPresent::Replace => 3,
        IfPresent::Delete => 4,
    });
    to.put_bytes(&action.programs);
    to.put_bytes(&action.arguments);
    put_expiry(to, action.expiry);
    to.put_u8(match action.report {
        Report::Nothing => 0,
        Report::Position => 1,
        Report::Row => 2,
    });
}

/// Reads what [`put_action`] wrote.
pub(crate) fn take_action(from: &mut Reader) -> Result<Action, DecodeError> {
    Ok(Action {
        revision: from.take_option(Reader::take_varint)?,
        if_absent: if from.take_bool()? { IfAbsent::Insert } else { IfAbsent::Skip },
        if_present: match from.take_u8()? {
            0 => IfPresent::Skip,
            1 => IfPresent::Fail,
            2 => IfPresent::Update,
            3 => IfPresent::Replace,
            4 => IfPresent::Delete,
            tag => return Err(from.unknown("action", tag)),
        },
        programs: from.take_bytes()?,
        arguments: from.take_bytes()?,
        expiry: take_expiry(from)?,
        report: match from.take_u8()? {
            0 => Report::Nothing,
            1 => Report::Position,
            2 => Report::Row,
            tag => return Err(from.unknown("report", tag)),
        },
    })
}
