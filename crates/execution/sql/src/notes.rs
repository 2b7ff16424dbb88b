//! Notes about a valid query that may not mean what its author intends.

pub(crate) mod text_order;

use std::collections::BTreeSet;

use datafusion::execution::SessionState;
use parking_lot::Mutex;

use crate::limits::NOTES_MAX;

/// The notes that planning has produced, as an extension of the session.
#[derive(Debug, Default)]
pub(crate) struct Notes(Mutex<BTreeSet<String>>);

/// Attaches a note to the result of the session's query, unless it already has that note.
///
/// A note is one short line, because REST sends it as a header. It says what to write instead.
pub(crate) fn add(state: &SessionState, note: impl Into<String>) {
    if let Some(notes) = state.config().get_extension::<Notes>() {
        notes.0.lock().insert(note.into());
    }
}

/// Returns the notes of the session's query.
pub(crate) fn of(state: &SessionState) -> Vec<String> {
    let Some(notes) = state.config().get_extension::<Notes>() else { return Vec::new() };
    notes.0.lock().iter().take(NOTES_MAX).cloned().collect()
}
