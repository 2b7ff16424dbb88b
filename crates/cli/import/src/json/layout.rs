//! Rewrites JSON in its various layouts so that each row is on a line of its own.

use std::io::{self, BufRead, ErrorKind, Read};

use serde::de::IgnoredAny;

use crate::source::{Text, buffered, mapped};

/// Returns the rows of a text that begins with `first`, one per line. `member` is the path of the
/// array that holds the rows, with periods between the names.
pub(super) fn lines_of(first: &[u8], text: Text, member: Option<&str>) -> Text {
    match member {
        Some(path) => elements(buffered(Member::new(text, path))),
        None if first.starts_with(b"[") => elements(text),
        None if spans_lines(first) => documents(text),
        None => text,
    }
}

/// Whether the first object of a text is valid and continues on a second line.
fn spans_lines(first: &[u8]) -> bool {
    let mut values = serde_json::Deserializer::from_slice(first).into_iter::<IgnoredAny>();
    let object = match values.next() {
        Some(Ok(_)) => first.get(..values.byte_offset()).unwrap_or(first),
        // The sample may end within the object.
        Some(Err(error)) if error.is_eof() => first.trim_ascii_end(),
        _ => return false,
    };
    object.starts_with(b"{") && object.contains(&b'\n')
}

/// Follows the strings and brackets of JSON, byte by byte.
#[derive(Default)]
struct Nesting {
    /// The number of open arrays and objects.
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl Nesting {
    /// Advances by one byte. Returns whether the byte is in a string, or is its closing quote.
    fn step(&mut self, byte: u8) -> bool {
        if self.is_in_string {
            self.is_in_string = byte != b'"' || self.is_escaped;
            self.is_escaped = byte == b'\\' && !self.is_escaped;
            return true;
        }
        match byte {
            b'"' => self.is_in_string = true,
            b'[' | b'{' => self.depth += 1,
            b']' | b'}' => self.depth = self.depth.saturating_sub(1),
            _ => {}
        }
        false
    }
}

/// Puts each element of an array on its own line.
fn elements(array: Text) -> Text {
    let mut nesting = Nesting::default();
    mapped(array, move |byte| match (nesting.step(byte), byte, nesting.depth) {
        (false, b']' | b'}', 0) | (false, b',', 1) => b'\n',
        (false, b'[' | b'{', 1) | (false, b'\n' | b'\r', 1..) => b' ',
        _ => byte,
    })
}

/// Puts each of a series of indented objects on a single line.
fn documents(text: Text) -> Text {
    let mut nesting = Nesting::default();
    mapped(text, move |byte| match (nesting.step(byte), byte, nesting.depth) {
        (false, b'\n' | b'\r', 1..) => b' ',
        _ => byte,
    })
}

/// Reads only the array at a path, from each object of a text.
struct Member {
    text: Text,
    finder: Finder,
}

struct Finder {
    path: Vec<String>,
    nesting: Nesting,
    /// The number of names of the path whose objects or array are open.
    entered: usize,
    /// The start of the latest string, with its closing quote.
    name: Vec<u8>,
    has_found: bool,
}

impl Member {
    fn new(text: Text, path: &str) -> Self {
        let path = path.split('.').map(str::to_owned).collect();
        let nesting = Nesting::default();
        Self { text, finder: Finder { path, nesting, entered: 0, name: vec![], has_found: false } }
    }
}

impl Finder {
    /// Advances by one byte, and returns whether it belongs to the array.
    fn step(&mut self, byte: u8) -> bool {
        let is_in_string = self.nesting.step(byte);
        let wanted = self.path.get(self.entered);
        let is_in_array = wanted.is_none();
        let opening = if self.entered + 1 == self.path.len() { b'[' } else { b'{' };
        match (byte, wanted) {
            (_, Some(wanted)) if is_in_string && self.name.len() <= wanted.len() => {
                self.name.push(byte);
            }
            _ if is_in_string => {}
            (b'"' | b',', _) => self.name.clear(),
            (_, Some(wanted))
                if byte == opening
                    && self.nesting.depth == self.entered + 2
                    && self.name.strip_suffix(b"\"") == Some(wanted.as_bytes()) =>
            {
                self.entered += 1;
                self.has_found |= byte == b'[';
                return byte == b'[';
            }
            (b']' | b'}', _) if self.nesting.depth == self.entered => {
                self.entered = self.entered.saturating_sub(1);
            }
            _ => {}
        }
        is_in_array
    }

    /// Checks the state at the end of the text.
    fn finish(&self) -> io::Result<()> {
        let reason = if self.nesting.depth > 0 {
            "the file ends in the middle of a JSON object".to_owned()
        } else if !self.has_found {
            format!("--rows names {:?}, which is not an array in the file", self.path.join("."))
        } else {
            return Ok(());
        };
        Err(io::Error::new(ErrorKind::InvalidData, reason))
    }
}

impl Read for Member {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut count = 0;
        while count == 0 && !buffer.is_empty() {
            let available = self.text.fill_buf()?;
            if available.is_empty() {
                return self.finder.finish().map(|()| 0);
            }
            let taken = available.len().min(buffer.len());
            let kept = available.iter().take(taken).filter(|byte| self.finder.step(**byte));
            for (byte, place) in kept.zip(buffer.iter_mut()) {
                *place = *byte;
                count += 1;
            }
            self.text.consume(taken);
        }
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(text: &'static str, member: Option<&str>) -> io::Result<Vec<String>> {
        let read = lines_of(text.as_bytes(), Box::new(text.as_bytes()), member);
        let read = io::read_to_string(read)?;
        Ok(read.lines().map(|line| line.replace(' ', "")).filter(|line| !line.is_empty()).collect())
    }

    #[test]
    fn only_the_named_array_is_read() {
        for (text, path) in [
            (r#"{"rows": [{"a":1}, {"rows":[2]}]}"#, "rows"),
            (r#"{"x":"rows","y":[0],"rows2":[0],"rows":[{"a":1},{"rows":[2]}],"z":[0]}"#, "rows"),
            (r#"{"x":{"rows":[0]},"y":["rows",[0]],"rows":[{"a":1},{"rows":[2]}]}"#, "rows"),
            (r#"{"b":[0],"a":{"a":{"b":[0]},"b":[{"a":1},{"rows":[2]}]},"c":{"b":[0]}}"#, "a.b"),
            ("{\"rows\":[{\"a\":1}],\"t\":\"\\\"]\"}\n{\"rows\":[{\"rows\":[2]}]}\n", "rows"),
        ] {
            assert_eq!(lines(text, Some(path)).expect(text), [r#"{"a":1}"#, r#"{"rows":[2]}"#]);
        }
    }

    #[test]
    fn a_missing_array_and_a_truncated_file_are_errors() {
        for (text, reason) in [
            (r#"{"items": [{"a":1}], "rows": 5}"#, "not an array"),
            (r#"{"rows": [{"a":1},"#, "ends in the middle"),
        ] {
            let error = lines(text, Some("rows")).expect_err(text).to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn indented_objects_are_joined_but_a_broken_first_line_is_not() {
        let indented = "{\r\n  \"a\": [\n1]\n}\n{\n  \"a\": 2\n}\n";
        assert_eq!(lines(indented, None).expect("reads"), [r#"{"a":[1]}"#, r#"{"a":2}"#]);
        let broken = "{\"a\":1\n{\"a\":2}\n";
        assert_eq!(lines(broken, None).expect("reads"), [r#"{"a":1"#, r#"{"a":2}"#]);
    }
}
