//! Compiled regular expressions and their cache.

use std::collections::VecDeque;
use std::sync::{Arc, PoisonError, RwLock};

use regex::{Regex, RegexBuilder};

use super::syntax::{self, Options};
use crate::limits::{REGEXP_CACHE_ENTRIES_MAX, REGEXP_COMPILED_BYTES_MAX, REGEXP_STEPS_MAX};
use crate::{Error, Result, SqlState};

/// The latest expressions, newest first. A cache per thread would multiply their memory.
static CACHE: RwLock<VecDeque<Arc<Compiled>>> = RwLock::new(VecDeque::new());

/// The characters that belong to words for the `regex` crate, but not for PostgreSQL.
const DISPUTED_WORD_CHARACTERS: &str = r"[\w--[\p{Alphabetic}0-9_]]";

pub(super) struct Compiled {
    pattern: String,
    options: Options,
    pub(super) regex: Regex,
    atoms: usize,
    has_exact_positions: bool,
    is_anchored_at_end: bool,
    /// Finds the characters at which the expression's word boundaries would be wrong.
    disputed: Option<Regex>,
}

/// The parts of a match that a function uses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reads {
    Whole,
    Groups,
}

impl Compiled {
    /// Returns an expression that matches `text` exactly if `pattern` does in PostgreSQL.
    pub(super) fn for_text(text: &str, pattern: &str, options: Options) -> Result<Arc<Self>> {
        let compiled = Self::cached(pattern, Options { is_ascii: text.is_ascii(), ..options })?;
        if compiled.atoms.saturating_mul(text.len()) > REGEXP_STEPS_MAX {
            return Err(too_costly());
        }
        if compiled.disputed.as_ref().is_some_and(|disputed| disputed.is_match(text)) {
            return Err(Error::unsupported(
                "a word boundary in text with combining marks or non-ASCII digits",
            ));
        }
        Ok(compiled)
    }

    /// Fails unless the parts that the caller reads also lie where they do in PostgreSQL.
    pub(super) fn require_exact_positions(&self, reads: Reads) -> Result<()> {
        let reads_groups = reads == Reads::Groups && self.regex.captures_len() > 1;
        if self.has_exact_positions || (self.is_anchored_at_end && !reads_groups) {
            return Ok(());
        }
        let error = Error::unsupported("extracting text with an ambiguous regular expression");
        Err(error.with_hint(
            "Put longer alternatives first, and do not combine non-greedy quantifiers with \
             greedy ones or with alternatives.",
        ))
    }

    fn cached(pattern: &str, options: Options) -> Result<Arc<Self>> {
        for entry in CACHE.read().unwrap_or_else(PoisonError::into_inner).iter() {
            if entry.pattern == pattern && entry.options == options {
                return Ok(Arc::clone(entry));
            }
        }
        let translation = syntax::translate(pattern, options)?;
        let may_dispute = translation.has_word_boundary && !options.is_ascii;
        let compiled = Arc::new(Self {
            pattern: pattern.to_owned(),
            options,
            regex: compile(&translation.pattern)?,
            atoms: translation.atoms,
            has_exact_positions: translation.has_exact_positions,
            is_anchored_at_end: translation.is_anchored_at_end,
            disputed: may_dispute.then(|| compile(DISPUTED_WORD_CHARACTERS)).transpose()?,
        });
        let mut cache = CACHE.write().unwrap_or_else(PoisonError::into_inner);
        cache.push_front(Arc::clone(&compiled));
        cache.truncate(REGEXP_CACHE_ENTRIES_MAX);
        Ok(compiled)
    }
}

pub(super) fn too_costly() -> Error {
    Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, "the text is too long for this regular expression")
}

fn compile(pattern: &str) -> Result<Regex> {
    let regex = RegexBuilder::new(pattern).size_limit(REGEXP_COMPILED_BYTES_MAX).build();
    regex.map_err(|_| syntax::too_complex())
}
