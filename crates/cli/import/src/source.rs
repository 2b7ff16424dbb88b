//! Reads the text of a file or pipe, decompressing and decoding it as needed.

use std::io::{self, BufRead, BufReader, Cursor, ErrorKind, Read};

use anyhow::{Context, Result};
use breccia_command::exit::Failure;
use breccia_files::{Blob, Input, Opened};
use encoding_rs::{Encoding, UTF_8};
use encoding_rs_io::DecodeReaderBytesBuilder;
use indicatif::ProgressBar;

use super::format::export_delimiter;
use super::spool::{SPOOL_BYTES_MAX, spool};

/// Bytes that are read, or decompressed, at a time.
const BUFFER_BYTES: usize = 256 << 10;
/// The number of bytes that are examined to detect the file type and encoding.
const SAMPLE_BYTES: u64 = 64 << 10;
/// The number of bytes that identify the compression. A slow pipe may take long to deliver more.
const MAGIC_BYTES: u64 = 10;

/// The magic bytes of binary formats that can hold tables, each with its error message.
const NO_TEXT: [(&[u8], &str); 6] = [
    (
        b"PK\x03\x04",
        "an Excel workbook or a ZIP archive cannot be read from a pipe or from within another \
         compressed file: save or unpack it, and import that file",
    ),
    (
        b"\xd0\xcf\x11\xe0",
        "the file is an old or encrypted Excel workbook: save it as .xlsx without a password, or \
         as CSV",
    ),
    (
        b"PAR1\x15",
        "Parquet cannot be read from a pipe or from within a compressed file: save or unpack it, \
         and import that file",
    ),
    (
        b"ARROW1",
        "the file is in Arrow format: convert it to Parquet or CSV, for example with DuckDB",
    ),
    (
        b"SQLite format 3\0",
        "the file is an SQLite database: export its tables as CSV with `sqlite3 -csv`",
    ),
    (b"%PDF-", "the file is a PDF document: copy its tables into a CSV file"),
];

/// A stream of bytes from a source.
pub(super) type Text = Box<dyn BufRead + Send>;

/// A file or a pipe.
pub(super) struct Source {
    pub(super) name: String,
    /// Counts the bytes that are read, as they are stored.
    pub(super) bar: ProgressBar,
    stored: Opened,
    encoding: Option<&'static Encoding>,
}

impl Source {
    /// Opens an input. Opening a pipe waits for its writer.
    pub(super) fn open(
        input: &Input,
        encoding: Option<&'static Encoding>,
        bar: &ProgressBar,
    ) -> Result<Self, Failure> {
        let stored = input.open().map_err(|error| unreadable(&input.name, &error))?;
        Ok(Self { name: input.name.clone(), bar: bar.clone(), stored, encoding })
    }

    /// The file; `None` for a pipe.
    pub(super) const fn blob(&self) -> Option<&Blob> {
        match &self.stored {
            Opened::Blob(blob) => Some(blob),
            Opened::Pipe(_) => None,
        }
    }

    /// The length of a file; `None` for a pipe.
    pub(super) fn bytes(&self) -> Option<u64> {
        self.blob().map(Blob::length)
    }

    /// Continues with a file of UTF-8 text, into which the original one has been converted.
    pub(super) fn replace(&mut self, text: Blob) {
        (self.stored, self.encoding) = (Opened::Blob(text), None);
    }

    /// Returns the first bytes of the text without leading whitespace, and a reader for the whole
    /// text as UTF-8 with line feeds. A file is read from its start each time.
    pub(super) fn text(&self) -> Result<(Vec<u8>, Text)> {
        let read = || {
            self.bar.reset();
            let stored = match &self.stored {
                Opened::Blob(blob) => buffered(self.bar.wrap_read(blob.at(0))),
                Opened::Pipe(pipe) => buffered(self.bar.wrap_read(pipe.try_clone()?)),
            };
            decoded(decompressed(stored)?, self.encoding)
        };
        read().with_context(|| format!("cannot read {}", self.name))
    }

    /// Ensures that the text can be read again after it has been read to its end, by spooling a
    /// pipe.
    pub(super) fn keep(&mut self, text: Text) -> io::Result<Text> {
        if self.blob().is_some() {
            return Ok(text);
        }
        let (file, text) = spool(text, SPOOL_BYTES_MAX)?;
        self.replace(Blob::of_file(file, 0));
        Ok(buffered(text))
    }
}

pub(super) fn unreadable(name: &str, error: &io::Error) -> Failure {
    Failure::fix(format!("cannot read {name}: {error}"))
}

fn decompressed(stored: Text) -> io::Result<Text> {
    let (first, stored) = sample(stored, MAGIC_BYTES)?;
    Ok(match first.as_slice() {
        [0x1f, 0x8b, ..] => unpacked(flate2::bufread::MultiGzDecoder::new(stored)),
        // A zstd frame, or the skippable frame that parallel compressors begin with.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            unpacked(zstd::stream::read::Decoder::with_buffer(stored)?)
        }
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => unpacked(lzma_rust2::XzReader::new(stored, true)),
        // A text can begin with `BZh9` too, so the first block or the end of the stream must follow.
        [b'B', b'Z', b'h', b'1'..=b'9', next @ ..]
            if next == b"1AY&SY" || next == b"\x17\x72\x45\x38\x50\x90" =>
        {
            unpacked(bzip2::bufread::MultiBzDecoder::new(stored))
        }
        _ => stored,
    })
}

fn unpacked(decoder: impl Read + Send + 'static) -> Text {
    buffered(Decompressing(decoder))
}

/// Gives the errors of all decoders for a truncated file the same message.
struct Decompressing<R>(R);

impl<R: Read> Read for Decompressing<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(|error| match error.kind() {
            kind @ ErrorKind::UnexpectedEof => {
                io::Error::new(kind, "the compressed data is truncated")
            }
            _ => error,
        })
    }
}

fn decoded(saved: Text, encoding: Option<&'static Encoding>) -> Result<(Vec<u8>, Text)> {
    let (first, saved) = sample(saved, SAMPLE_BYTES)?;
    if let Some((_, reason)) = NO_TEXT.iter().find(|(magic, _)| first.starts_with(magic)) {
        return Err(Failure::fix(*reason).into());
    }
    let marked = Encoding::for_bom(&first).map(|(marked, _)| marked);
    if encoding.is_none() && marked.is_none_or(|marked| marked == UTF_8) && is_binary(&first) {
        return Err(Failure::fix(
            "the file contains zero bytes, so it is not UTF-8 text: if it is UTF-16, use \
             --encoding utf-16le",
        )
        .into());
    }
    // A byte-order mark overrides the command line. Invalid UTF-8 is passed through, so that it
    // becomes an invalid line rather than a row with replacement characters.
    let encoding = encoding.filter(|_| marked.is_none());
    let mut decoder = DecodeReaderBytesBuilder::new();
    let decoder = decoder.encoding(encoding).utf8_passthru(true).strip_bom(true);
    let (first, mut text) = sample(buffered(decoder.build(saved)), SAMPLE_BYTES)?;
    // Programs of old Macs end lines with a carriage return alone.
    if first.contains(&b'\r') && !first.contains(&b'\n') {
        text = mapped(text, |byte| if byte == b'\r' { b'\n' } else { byte });
    }
    Ok((first.trim_ascii_start().to_vec(), text))
}

/// Whether the zero bytes at the start of a file show that it is UTF-16 or binary. In UTF-8 they
/// can be data, as in the keys of an export, but they do not occur in a header.
fn is_binary(first: &[u8]) -> bool {
    let first = first.strip_prefix("\u{feff}".as_bytes()).unwrap_or(first).trim_ascii_start();
    if !first.contains(&0) || export_delimiter(first).is_some() {
        return false;
    }
    // In UTF-16LE, the zero byte of a line end follows it.
    let line_end = first.iter().position(|byte| matches!(byte, b'\n' | b'\r'));
    let header = line_end.and_then(|end| first.get(..end + 2)).unwrap_or(first);
    // The sample may end within a character.
    header.contains(&0) || str::from_utf8(first).is_err_and(|error| error.error_len().is_some())
}

/// The first bytes, and the whole text.
fn sample(mut text: Text, bytes: u64) -> io::Result<(Vec<u8>, Text)> {
    let mut first = Vec::new();
    text.by_ref().take(bytes).read_to_end(&mut first)?;
    Ok((first.clone(), Box::new(Cursor::new(first).chain(text))))
}

pub(super) fn buffered(read: impl Read + Send + 'static) -> Text {
    Box::new(BufReader::with_capacity(BUFFER_BYTES, read))
}

/// The text with each byte replaced.
pub(super) fn mapped(text: Text, map: impl FnMut(u8) -> u8 + Send + 'static) -> Text {
    buffered(Mapped(text, map))
}

struct Mapped<F>(Text, F);

impl<F: FnMut(u8) -> u8> Read for Mapped<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(buffer)?;
        buffer.iter_mut().take(count).for_each(|byte| *byte = self.1(*byte));
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;
    use crate::tests::source;

    fn text_of(bytes: &[u8]) -> String {
        let source = source("any.name", bytes);
        let read = || {
            let mut text = String::new();
            let (_, mut reader) = source.text().expect("opens");
            reader.read_to_string(&mut text).expect("reads");
            assert_eq!(Some(source.bar.position()), source.bytes());
            text
        };
        let first = read();
        assert_eq!(first, read(), "a file can be read again");
        first
    }

    #[test]
    fn compressed_files_read_as_what_they_hold_whatever_their_names() {
        // Two members, as `cat one.gz two.gz` makes.
        let gzipped = ["a,b\n", "1,2\n"].map(|part| {
            let mut encoder =
                flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            encoder.write_all(part.as_bytes()).expect("encode");
            encoder.finish().expect("finish")
        });
        assert_eq!(text_of(&gzipped.concat()), "a,b\n1,2\n");
        let frames = [&b"a,b\n"[..], b"1,2\n"].map(|part| zstd::encode_all(part, 1).expect("zstd"));
        assert_eq!(text_of(&frames.concat()), "a,b\n1,2\n");
        let to_skip = b"\x50\x2a\x4d\x18\x02\0\0\0ab";
        assert_eq!(text_of(&[to_skip, frames.concat().as_slice()].concat()), "a,b\n1,2\n");
        let xz = ["a,b\n", "1,2\n"].map(|part| {
            let options = lzma_rust2::XzOptions::with_preset(0);
            let mut encoder = lzma_rust2::XzWriter::new(Vec::new(), options).expect("starts");
            encoder.write_all(part.as_bytes()).expect("encode");
            encoder.finish().expect("finish")
        });
        assert_eq!(text_of(&xz.concat()), "a,b\n1,2\n");
        let bzipped = ["", "a,b\n", "1,2\n"].map(|part| {
            let mut encoder = bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::fast());
            encoder.write_all(part.as_bytes()).expect("encode");
            encoder.finish().expect("finish")
        });
        assert_eq!(text_of(&bzipped.concat()), "a,b\n1,2\n");
        for whole in [gzipped.concat(), frames.concat(), xz.concat(), bzipped.concat()] {
            let cut = Cursor::new(whole[..whole.len() - 3].to_vec());
            let text = decompressed(Box::new(cut)).and_then(io::read_to_string);
            assert_eq!(text.expect_err("cut").to_string(), "the compressed data is truncated");
        }
        for plain in ["a,b\n1,2\n", "BZh9,other\n", "a", ""] {
            assert_eq!(text_of(plain.as_bytes()), plain);
        }
    }

    #[test]
    fn a_compressed_pipe_is_read_as_far_as_it_has_come() {
        let (open_end, mut writer) = io::pipe().expect("a pipe");
        let text = "{}\n".repeat(100_000);
        writer.write_all(&zstd::encode_all(text.as_bytes(), 1).expect("zstd")).expect("fits");
        let (sender, read) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            let text = decompressed(buffered(open_end)).expect("reads");
            sender.send(decoded(text, None).expect("text").0)
        });
        let first = read.recv_timeout(std::time::Duration::from_secs(20)).expect("needs no more");
        assert!(first.starts_with(b"{}\n"));
    }

    fn read(bytes: &[u8], encoding: Option<&str>) -> Result<String> {
        let encoding = encoding.and_then(|label| Encoding::for_label(label.as_bytes()));
        let mut text = String::new();
        decoded(Box::new(Cursor::new(bytes.to_vec())), encoding)?.1.read_to_string(&mut text)?;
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
            (marked.clone().into_bytes(), None),
            (marked.clone().into_bytes(), Some("utf-8")),
            (marked.clone().into_bytes(), Some("windows-1252")),
            (utf16(&marked, u16::to_be_bytes), Some("windows-1252")),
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
    fn zero_bytes_below_the_header_are_data() {
        for text in ["_key,_value\n\0,\0\n", "_key,\0\na,b\n", "id,name\n1,a\0b\n"] {
            assert_eq!(read(text.as_bytes(), None).expect("text"), text);
            assert_eq!(read(format!("\u{feff}{text}").as_bytes(), None).expect("text"), text);
        }
    }

    #[test]
    fn what_is_no_text_is_named() {
        for (bytes, said) in [
            (&b"PK\x03\x04xl/workbook"[..], "workbook"),
            (b"PAR1\x15...", "Parquet"),
            (b"a\0,\0b\0", "--encoding utf-16le"),
            (b"\0a\0,\0b", "--encoding utf-16le"),
            (&utf16("_key,_value\na,b\n", u16::to_le_bytes), "--encoding utf-16le"),
            (&utf16("\r\nid\r\n1", u16::to_le_bytes), "--encoding utf-16le"),
            (&utf16("имя\nда", u16::to_le_bytes), "--encoding utf-16le"),
            (b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR", "zero bytes"),
        ] {
            let message = read(bytes, None).expect_err("no text").to_string();
            assert!(message.contains(said), "{message}");
        }
        assert_eq!(read(b"", None).expect("empty"), "");
    }
}
