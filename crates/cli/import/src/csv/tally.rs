//! Counts fields of one kind, for a message.

/// The number of characters of a field that a message shows.
const SHOWN_CHARS_MAX: usize = 40;

/// The number of fields of some kind, and the line and the text of the earliest.
#[derive(Debug, Clone, Default)]
pub(super) struct Tally {
    pub(super) count: u64,
    pub(super) first: Option<(u64, String)>,
}

impl Tally {
    pub(super) fn add(&mut self, line: u64, text: &str) {
        self.count += 1;
        if self.first.as_ref().is_none_or(|(first, _)| line < *first) {
            self.first = Some((line, text.chars().take(SHOWN_CHARS_MAX).collect()));
        }
    }
}
