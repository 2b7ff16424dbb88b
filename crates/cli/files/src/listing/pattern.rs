//! A glob pattern for the paths below a directory.

use std::io;

use glob::MatchOptions;

pub(super) const WILDCARDS: [char; 3] = ['*', '?', '['];
pub(super) const MATCHING: MatchOptions = MatchOptions {
    case_sensitive: true,
    require_literal_separator: true,
    require_literal_leading_dot: false,
};

/// The default pattern matches every path.
#[derive(Debug, Default)]
pub(super) struct Pattern {
    whole: Option<glob::Pattern>,
    /// The patterns for the components of a path, up to the first `**`.
    leading: Vec<glob::Pattern>,
    /// Whether a path must have exactly the `leading` components.
    has_fixed_depth: bool,
}

impl Pattern {
    /// Splits a text after the last slash that precedes its first wildcard.
    pub(super) fn split(text: &str) -> io::Result<(&str, Self)> {
        let Some((literal, _)) = text.split_once(WILDCARDS) else {
            return Ok((text, Self::default()));
        };
        let (directory, pattern) = text.split_at(literal.rfind('/').map_or(0, |slash| slash + 1));
        let whole = Some(glob::Pattern::new(pattern).map_err(io::Error::other)?);
        let components = pattern.split('/').take_while(|component| *component != "**");
        let leading: Vec<_> = components.map_while(|it| glob::Pattern::new(it).ok()).collect();
        let has_fixed_depth = leading.len() == pattern.split('/').count();
        Ok((directory, Self { whole, leading, has_fixed_depth }))
    }

    pub(super) const fn matches_everything(&self) -> bool {
        self.whole.is_none()
    }

    pub(super) fn matches(&self, path: &str) -> bool {
        self.whole.as_ref().is_none_or(|whole| whole.matches_with(path, MATCHING))
    }

    /// Whether a path below `directory` could match.
    pub(super) fn reaches_into(&self, directory: &str) -> bool {
        let names = directory.split_terminator('/');
        if self.has_fixed_depth && names.clone().count() >= self.leading.len() {
            return false;
        }
        names.zip(&self.leading).all(|(name, pattern)| pattern.matches_with(name, MATCHING))
    }
}
