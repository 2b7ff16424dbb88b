//! What is imported: a file, or a pipe, which can be read once. Either may be compressed.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use anyhow::Result;
use encoding_rs::Encoding;
use indicatif::ProgressBar;

use crate::exit::Failure;

/// Bytes that are read, or decompressed, at a time.
const BUFFER_BYTES: usize = 256 << 10;
/// The name that means standard input.
const STANDARD_INPUT: &str = "-";
/// How many bytes tell how the others are compressed.
const MAGIC_BYTES: u64 = 4;

/// Text as it comes from a source.
pub(crate) type Text = Box<dyn BufRead + Send>;

/// A file or a pipe.
#[derive(Debug)]
pub(crate) struct Source {
    name: PathBuf,
    file: File,
    /// Where a file starts and how many bytes it has; nobody knows that of a pipe.
    extent: Option<(u64, u64)>,
    /// In which encoding the text is, if that was said.
    encoding: Option<&'static Encoding>,
}

impl Source {
    /// What is at `path`, or standard input if that is `-`. Opening a pipe waits for its writer.
    ///
    /// # Errors
    /// [`Failure`] if it cannot be opened, or is a folder.
    pub(crate) fn open(path: &Path) -> Result<Self, Failure> {
        let file = if path == Path::new(STANDARD_INPUT) {
            io::stdin().as_fd().try_clone_to_owned().map(File::from)
        } else {
            File::open(path)
        };
        let cannot = |error| Failure::fix(format!("cannot read {}: {error}", shown(path)));
        let file = file.map_err(cannot)?;
        if file.metadata().map_err(cannot)?.is_dir() {
            return Err(Failure::fix(format!("{} is a directory, not a file", path.display())));
        }
        Self::of(path.to_owned(), file).map_err(cannot)
    }

    /// An open file, from where it stands.
    ///
    /// # Errors
    /// If it cannot be asked for its length.
    pub(crate) fn of(name: PathBuf, mut file: File) -> io::Result<Self> {
        let metadata = file.metadata()?;
        let extent = if metadata.is_file() {
            let start = file.stream_position()?;
            Some((start, metadata.len().saturating_sub(start)))
        } else {
            None
        };
        Ok(Self { name, file, extent, encoding: None })
    }

    /// The same, whose text is in an encoding.
    pub(crate) fn encoded(self, encoding: Option<&'static Encoding>) -> Self {
        Self { encoding, ..self }
    }

    pub(crate) const fn encoding(&self) -> Option<&'static Encoding> {
        self.encoding
    }

    /// Its name.
    pub(crate) fn name(&self) -> &Path {
        &self.name
    }

    /// Its name for people.
    pub(crate) fn shown(&self) -> String {
        shown(&self.name)
    }

    /// Its length, in bytes, if it is a file. Only then it can be read again.
    pub(crate) fn bytes(&self) -> Option<u64> {
        self.extent.map(|(_, bytes)| bytes)
    }

    /// Its text from the start, or what comes next from a pipe; `bar` counts the bytes read
    /// as they are stored. Must not be called while another text of it is read.
    ///
    /// # Errors
    /// If it cannot be read.
    pub(crate) fn read(&self, bar: &ProgressBar) -> io::Result<Text> {
        let mut file = self.file.try_clone()?;
        if let Some((start, _)) = self.extent {
            file.seek(SeekFrom::Start(start))?;
        }
        decompressed(bar.wrap_read(file))
    }
}

fn shown(name: &Path) -> String {
    match name.to_str() {
        Some(STANDARD_INPUT) => "standard input".to_owned(),
        _ => name.display().to_string(),
    }
}

/// The text of bytes that may be compressed: their first ones tell.
fn decompressed(mut raw: impl Read + Send + 'static) -> io::Result<Text> {
    let mut magic = Vec::new();
    raw.by_ref().take(MAGIC_BYTES).read_to_end(&mut magic)?;
    let whole = buffered(Cursor::new(magic.clone()).chain(raw));
    Ok(match magic.as_slice() {
        [0x1f, 0x8b, ..] => buffered(flate2::bufread::MultiGzDecoder::new(whole)),
        // A frame, or one to be skipped, with which parallel compressors begin.
        [0x28, 0xb5, 0x2f, 0xfd] | [0x50..=0x5f, 0x2a, 0x4d, 0x18] => {
            buffered(zstd::stream::read::Decoder::with_buffer(whole)?)
        }
        _ => whole,
    })
}

/// The text of what is read.
pub(crate) fn buffered(read: impl Read + Send + 'static) -> Text {
    Box::new(BufReader::with_capacity(BUFFER_BYTES, read))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn text_of(bytes: &[u8]) -> String {
        let dir = tempfile::tempdir().expect("dir");
        let path = dir.path().join("any.name");
        std::fs::write(&path, bytes).expect("write");
        let source = Source::open(&path).expect("a file");
        let read = || {
            let bar = ProgressBar::hidden();
            let mut text = String::new();
            let mut reader = source.read(&bar).expect("opens");
            reader.read_to_string(&mut text).expect("reads");
            assert_eq!(Some(bar.position()), source.bytes());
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
        for plain in ["a,b\n1,2\n", "a", ""] {
            assert_eq!(text_of(plain.as_bytes()), plain);
        }
    }
}
