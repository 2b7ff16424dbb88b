//! Removes the values from the text of a statement, so that it can be logged.

use super::TokenKind;
use super::lexer::Lexer;

/// Replaces each literal with `?`, and each comment or run of blanks with a space. The result ends
/// with `…` at anything that is not a token, such as a string that was cut off.
#[must_use]
pub fn without_values(text: &str) -> String {
    let mut lexer = Lexer::new(text);
    let mut redacted = String::new();
    let mut end = None;
    loop {
        let lexeme = match lexer.read() {
            Ok(Some(lexeme)) => lexeme,
            Ok(None) => return redacted,
            Err(_) => return redacted + " …",
        };
        if end.replace(lexeme.bytes.end).is_some_and(|end| end < lexeme.bytes.start) {
            redacted.push(' ');
        }
        redacted.push_str(match lexeme.kind {
            TokenKind::String | TokenKind::Number => "?",
            _ => text.get(lexeme.bytes).unwrap_or_default(),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_literal_or_comment_remains() {
        for (text, expected) in [
            (
                "select \"A\" from t\n  where n = -1.5 and s=$1",
                "select \"A\" from t where n = -? and s=$1",
            ),
            ("values (E'a\\'b', $x$c$x$, U&'d', 'e'\n'f', 0x1F)", "values (?, ?, ?, ?, ?)"),
            ("/* secret */ select 1 -- secret\n; table t", "select ? ; table t"),
            ("insert into t values (1, 'cut of", "insert into t values (?, …"),
            ("select 1 /* cut of", "select ? …"),
        ] {
            assert_eq!(without_values(text), expected);
        }
    }
}
