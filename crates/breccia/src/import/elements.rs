//! Reads the elements of a JSON array as lines, as NDJSON has them.

use std::io::{self, Read};

use super::format::peek;
use super::source::{Text, buffered};

/// The text, or if it is an array, its elements, one a line.
///
/// # Errors
/// If it cannot be read.
pub(crate) fn elements(text: Text) -> io::Result<Text> {
    let (first, text) = peek(text)?;
    Ok(match first.first() {
        Some(b'[') => buffered(Elements { text, depth: 0, is_text: false, is_escaped: false }),
        _ => text,
    })
}

struct Elements {
    text: Text,
    /// How many arrays and objects are open.
    depth: usize,
    /// Whether a string is open, and whether its last character was a backslash that counts.
    is_text: bool,
    is_escaped: bool,
}

impl Read for Elements {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.text.read(buffer)?;
        buffer.iter_mut().take(count).for_each(|byte| *byte = self.step(*byte));
        Ok(count)
    }
}

impl Elements {
    /// What stands for a byte.
    const fn step(&mut self, byte: u8) -> u8 {
        if self.is_text {
            self.is_text = byte != b'"' || self.is_escaped;
            self.is_escaped = byte == b'\\' && !self.is_escaped;
            return byte;
        }
        match byte {
            b'"' => self.is_text = true,
            b'[' | b'{' => {
                self.depth += 1;
                if self.depth == 1 {
                    return b' ';
                }
            }
            b']' | b'}' => {
                self.depth = self.depth.saturating_sub(1);
                if self.depth == 0 {
                    return b'\n';
                }
            }
            b',' if self.depth == 1 => return b'\n',
            b'\n' | b'\r' if self.depth > 0 => return b' ',
            _ => {}
        }
        byte
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_elements_of_an_array_are_lines_and_other_text_is_left_alone() {
        let read = |text: &'static str| {
            let mut read = String::new();
            let mut text = elements(Box::new(text.as_bytes())).expect("reads");
            text.read_to_string(&mut read).expect("reads");
            let lines = read
                .trim_start_matches('\u{feff}')
                .lines()
                .map(str::trim)
                .filter(|line| !line.is_empty());
            lines.map(str::to_owned).collect::<Vec<_>>()
        };
        let array = "\u{feff}[\n {\"a\": [1,\n2], \"b\": \"],\\\\\"},\r\n {\"a\": \"\\\"}\"} ]\n";
        assert_eq!(read(array), [r#"{"a": [1, 2], "b": "],\\"}"#, r#"{"a": "\"}"}"#]);
        assert_eq!(read("{\"a\":[1]}\n{\"a\":2}\n"), ["{\"a\":[1]}", "{\"a\":2}"]);
        assert_eq!(read("[]"), Vec::<String>::new());
    }
}
