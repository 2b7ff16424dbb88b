//! Makes UTF-8 with line feeds of a text as programs save it, or says why it is no text.

use std::io::{self, Cursor, Read};

use encoding_rs::{Encoding, UTF_16BE, UTF_16LE};
use encoding_rs_io::DecodeReaderBytesBuilder;

use super::source::{Text, buffered};
use crate::exit::Failure;

/// How many bytes are looked at.
const SAMPLE_BYTES: u64 = 64 << 10;

/// What files begin with that hold tables, and no text.
const NO_TEXT: [(&[u8], &str); 6] = [
    (
        b"PK\x03\x04",
        "it is an Excel workbook or a ZIP archive: save the workbook as CSV, or unpack the archive",
    ),
    (b"\xd0\xcf\x11\xe0", "it is an Excel workbook: save it as CSV"),
    (b"PAR1", "it is a Parquet file: write it as CSV, with DuckDB for instance"),
    (b"ARROW1", "it is an Arrow file: write it as CSV, with DuckDB for instance"),
    (
        b"SQLite format 3\0",
        "it is an SQLite database: write its tables as CSV, with `sqlite3 -csv`",
    ),
    (b"%PDF-", "it is a PDF document: tables in it must be copied by hand"),
];

/// The text in UTF-8, each line ended by a line feed.
///
/// # Errors
/// [`Failure`] if it is no text, or it cannot be read.
pub(crate) fn readable(text: Text, encoding: Option<&'static Encoding>) -> anyhow::Result<Text> {
    let (first, text) = sample(text)?;
    if let Some((_, reason)) = NO_TEXT.iter().find(|(magic, _)| first.starts_with(magic)) {
        return Err(Failure::fix(*reason).into());
    }
    let encoding = encoding.or_else(|| marked(&first));
    if encoding.is_none() && first.contains(&0) {
        return Err(Failure::fix(
            "it has zero bytes, so it is no text in UTF-8: if it is UTF-16, say --encoding utf-16le",
        )
        .into());
    }
    let text = match encoding {
        Some(_) => buffered(DecodeReaderBytesBuilder::new().encoding(encoding).build(text)),
        None => text,
    };
    // Programs of old Macs end lines with a carriage return alone.
    let (first, text) = sample(text)?;
    let is_old = first.contains(&b'\r') && !first.contains(&b'\n');
    Ok(if is_old { buffered(OldLines(text)) } else { text })
}

/// The first bytes, and the whole text.
fn sample(mut text: Text) -> io::Result<(Vec<u8>, Text)> {
    let mut first = Vec::new();
    text.by_ref().take(SAMPLE_BYTES).read_to_end(&mut first)?;
    Ok((first.clone(), Box::new(Cursor::new(first).chain(text))))
}

/// The encoding that a byte-order mark tells, but for UTF-8.
fn marked(sample: &[u8]) -> Option<&'static Encoding> {
    let marked = Encoding::for_bom(sample).map(|(encoding, _)| encoding);
    marked.filter(|encoding| [UTF_16LE, UTF_16BE].contains(encoding))
}

/// Ends lines with line feeds in the place of carriage returns.
struct OldLines(Text);

impl Read for OldLines {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(buffer)?;
        let read = buffer.iter_mut().take(count);
        read.filter(|byte| **byte == b'\r').for_each(|byte| *byte = b'\n');
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8], encoding: Option<&str>) -> anyhow::Result<String> {
        let encoding = encoding.and_then(|label| Encoding::for_label(label.as_bytes()));
        let mut text = String::new();
        readable(Box::new(Cursor::new(bytes.to_vec())), encoding)?.read_to_string(&mut text)?;
        Ok(text)
    }

    fn utf16(text: &str, order: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(order).collect()
    }

    #[test]
    fn text_reads_the_same_however_it_was_saved() {
        let text = format!("name,price\nTürkranz,5 €\n{}", "é,1\n".repeat(50_000));
        let marked = format!("\u{feff}{text}");
        let windows = text.replace('ü', "\u{1}").replace('€', "\u{2}").replace('é', "\u{3}");
        let table = |byte: u8| [byte, 0xfc, 0x80, 0xe9][usize::from(byte).min(4) % 4];
        let windows: Vec<u8> =
            windows.bytes().map(|byte| if byte < 4 { table(byte) } else { byte }).collect();
        for (saved, encoding) in [
            (text.clone().into_bytes(), None),
            (utf16(&marked, u16::to_le_bytes), None),
            (utf16(&marked, u16::to_be_bytes), None),
            (utf16(&text, u16::to_le_bytes), Some("utf-16le")),
            (windows, Some("windows-1252")),
            (text.replace('\n', "\r").into_bytes(), None),
        ] {
            let read = read(&saved, encoding).expect("text");
            assert_eq!(read.len(), text.len(), "{encoding:?}");
            assert_eq!(read, text);
        }
    }

    #[test]
    fn what_is_no_text_is_named() {
        for (bytes, said) in [
            (&b"PK\x03\x04xl/workbook"[..], "workbook"),
            (b"PAR1...", "Parquet"),
            (b"a\0,\0b\0", "--encoding utf-16le"),
        ] {
            let message = read(bytes, None).expect_err("no text").to_string();
            assert!(message.contains(said), "{message}");
        }
        assert_eq!(read(b"", None).expect("empty"), "");
    }
}
