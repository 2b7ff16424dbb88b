//! Interns the names in errors that were received from other nodes.
//!
//! Errors store the names of operations and arguments as `&'static str`, because nearly all errors
//! are created on the node that reports them. A decoded name is leaked, once per distinct name, so
//! the number of names is bounded. Breccia itself uses a few dozen.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

/// The maximum number of interned names.
const WORDS_MAX: usize = 256;
/// The maximum length of an interned name, in bytes.
const WORD_BYTES_MAX: usize = 64;
/// The placeholder for a name that exceeds these limits.
const UNKNOWN: &str = "(unknown)";

static WORDS: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());

/// Returns a copy of `word` that lives as long as the process, or [`UNKNOWN`].
pub(super) fn kept(word: &str) -> &'static str {
    let mut words = WORDS.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(known) = words.get(word) {
        return known;
    }
    if words.len() >= WORDS_MAX || word.len() > WORD_BYTES_MAX {
        return UNKNOWN;
    }
    let word: &'static str = Box::leak(word.into());
    words.insert(word);
    word
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_is_kept_once_and_long_ones_never() {
        let first = kept("compare-and-set");
        assert!(std::ptr::eq(first, kept(&String::from("compare-and-set"))));
        assert_eq!(kept(&"x".repeat(WORD_BYTES_MAX + 1)), UNKNOWN);
    }
}
