//! Keeps what comes from a pipe, so that it can be read again.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use super::source::{Source, Text, buffered};

/// The most bytes of a pipe that are kept, compressed.
pub(crate) const SPOOL_BYTES_MAX: u64 = 16 << 30;
/// The fastest: CSV shrinks to a fifth or less even so.
const COMPRESSION_LEVEL: i32 = 1;

/// A temporary file without a name, which is gone with the process however that ends.
#[derive(Debug)]
pub(crate) struct Spool {
    file: File,
}

impl Spool {
    /// An empty one.
    ///
    /// # Errors
    /// If no file can be made where temporary files are.
    pub(crate) fn new() -> io::Result<Self> {
        tempfile::tempfile().map(|file| Self { file }).map_err(|error| in_folder(&error))
    }

    /// The same text; what is read of it is kept.
    ///
    /// # Errors
    /// As [`Spool::new`].
    pub(crate) fn keep(&self, text: Text) -> io::Result<Text> {
        self.keep_up_to(text, SPOOL_BYTES_MAX)
    }

    fn keep_up_to(&self, text: Text, bytes_max: u64) -> io::Result<Text> {
        let kept = Kept { file: self.file.try_clone()?, bytes_max, bytes_left: bytes_max };
        let kept = zstd::stream::write::Encoder::new(kept, COMPRESSION_LEVEL)?;
        Ok(buffered(Keeping { text, kept: Some(kept) }))
    }

    /// What was kept, once the text has been read to its end.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub(crate) fn into_source(mut self, name: &Path) -> io::Result<Source> {
        io::Seek::rewind(&mut self.file)?;
        Source::of(name.to_owned(), self.file)
    }
}

/// Text that is kept as it is read.
struct Keeping {
    text: Text,
    /// `None` once the text is at its end.
    kept: Option<zstd::stream::write::Encoder<'static, Kept>>,
}

impl Read for Keeping {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.text.read(buffer)?;
        if count > 0 {
            if let Some(kept) = &mut self.kept {
                kept.write_all(buffer.get(..count).unwrap_or_default())?;
            }
        } else if let Some(kept) = self.kept.take().filter(|_| !buffer.is_empty()) {
            kept.finish()?;
        }
        Ok(count)
    }
}

/// The file, up to its limit.
struct Kept {
    file: File,
    bytes_max: u64,
    bytes_left: u64,
}

impl Write for Kept {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        let bytes = u64::try_from(buffer.len()).unwrap_or(u64::MAX);
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or_else(|| {
            let max = self.bytes_max >> 20;
            io::Error::other(format!(
                "more came from the pipe than can be kept ({max} MiB, compressed): save it to a \
                 file, and import that",
            ))
        })?;
        self.file.write_all(buffer).map_err(|error| in_folder(&error))?;
        Ok(buffer.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

fn in_folder(error: &io::Error) -> io::Error {
    let folder = std::env::temp_dir();
    let what = format!(
        "what comes from the pipe cannot be kept in {} ({error}): set TMPDIR to a folder with \
         room, or save it to a file, and import that",
        folder.display()
    );
    io::Error::new(error.kind(), what)
}

#[cfg(test)]
mod tests {
    use indicatif::ProgressBar;

    use super::*;

    #[test]
    fn what_was_read_once_can_be_read_again() {
        let text = "a,b\n1,2\n".repeat(50_000);
        let spool = Spool::new().expect("a file");
        let mut first = String::new();
        let source = Box::new(io::Cursor::new(text.clone().into_bytes()));
        spool.keep(source).expect("keeps").read_to_string(&mut first).expect("reads");
        assert!(first == text);
        let source = spool.into_source(Path::new("-")).expect("a source");
        assert!(source.bytes().expect("a length") < 10_000, "it is compressed");
        let mut again = String::new();
        let mut reader = source.read(&ProgressBar::hidden()).expect("opens");
        reader.read_to_string(&mut again).expect("reads");
        assert!(again == text);
    }

    #[test]
    fn more_than_may_be_kept_is_refused() {
        // Numbers that do not shrink to nothing.
        let text: String =
            (0..200_000_u64).map(|at| at.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_string()).collect();
        let spool = Spool::new().expect("a file");
        let mut kept = spool.keep_up_to(Box::new(io::Cursor::new(text)), 1 << 20).expect("keeps");
        let error = kept.read_to_end(&mut Vec::new()).expect_err("too much");
        assert!(error.to_string().contains("(1 MiB, compressed)"), "{error}");
    }
}
