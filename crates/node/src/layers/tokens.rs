//! Splits Rust source into tokens, precisely enough to find its paths and modules.

/// Returns the words, punctuation and literals of valid source, without its comments.
pub(super) fn tokenize(source: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    let mut rest = source.trim_start();
    while !rest.is_empty() {
        let (token, after) = rest.split_at(token_bytes(rest).expect("the token ends"));
        if !token.starts_with("//") && !token.starts_with("/*") {
            tokens.push(token);
        }
        rest = after.trim_start();
    }
    tokens
}

pub(super) fn is_word_character(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

fn token_bytes(text: &str) -> Option<usize> {
    match text.as_bytes() {
        [b':', b':', ..] => Some(2),
        [b'/', b'/', ..] => text.lines().next().map(str::len),
        [b'/', b'*', ..] => block_comment_bytes(text.as_bytes()),
        [b'"', ..] | [b'\'', b'\\', ..] => quoted_bytes(text.as_bytes()),
        // Any other apostrophe begins a lifetime.
        [b'\'', ..] if text.chars().nth(2) == Some('\'') => quoted_bytes(text.as_bytes()),
        _ if text.starts_with(is_word_character) => {
            let word_bytes = text.len() - text.trim_start_matches(is_word_character).len();
            Some(raw_string_bytes(text).unwrap_or(word_bytes))
        }
        _ => text.chars().next().map(char::len_utf8),
    }
}

fn block_comment_bytes(text: &[u8]) -> Option<usize> {
    let mut end = 2;
    loop {
        end += match text.get(end..end + 2)? {
            b"*/" => return Some(end + 2),
            b"/*" => block_comment_bytes(&text[end..])?,
            _ => 1,
        };
    }
}

fn quoted_bytes(text: &[u8]) -> Option<usize> {
    let mut end = 1;
    while *text.get(end)? != text[0] {
        end += if text[end] == b'\\' { 2 } else { 1 };
    }
    Some(end + 1)
}

fn raw_string_bytes(text: &str) -> Option<usize> {
    let delimited = text.trim_start_matches(['b', 'c']).strip_prefix('r')?;
    let (hashes, quoted) = delimited.split_at(delimited.find(|character| character != '#')?);
    let (_, after) = quoted.strip_prefix('"')?.split_once(&format!("\"{hashes}"))?;
    Some(text.len() - after.len())
}
