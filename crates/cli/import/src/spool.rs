//! Stores the input from a pipe in a temporary file, so that it can be read again.

use std::fs::File;
use std::io::{self, Read, Seek, Write};

use super::source::Text;

/// The maximum size of the temporary file, which is compressed.
pub(super) const SPOOL_BYTES_MAX: u64 = 16 << 30;
/// The fastest level, which still shrinks CSV to a fifth or less.
const COMPRESSION_LEVEL: i32 = 1;

/// Returns a temporary file, and a reader that compresses the text into that file as it is read.
/// The file has no name, so it disappears however the process exits.
pub(super) fn spool(text: Text, bytes_max: u64) -> io::Result<(File, impl Read)> {
    let file = tempfile::tempfile().map_err(in_folder)?;
    let kept = zstd::Encoder::new(file.try_clone()?, COMPRESSION_LEVEL)?;
    Ok((file, Spooling { text, kept, bytes_max }))
}

struct Spooling {
    text: Text,
    kept: zstd::Encoder<'static, File>,
    bytes_max: u64,
}

impl Read for Spooling {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.text.read(buffer)?;
        match buffer.get(..count).unwrap_or_default() {
            [] => self.kept.do_finish().map_err(in_folder)?,
            read => self.kept.write_all(read).map_err(in_folder)?,
        }
        if self.kept.get_ref().stream_position()? > self.bytes_max {
            return Err(io::Error::other(format!(
                "the piped input exceeds the size limit ({} MiB, compressed): save it to a file \
                 and import the file",
                self.bytes_max >> 20,
            )));
        }
        Ok(count)
    }
}

fn in_folder(error: io::Error) -> io::Error {
    io::Error::other(format!(
        "cannot store the piped input in {} ({error}): set TMPDIR to a directory with enough disk \
         space, or save the input to a file and import the file",
        std::env::temp_dir().display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_read_once_can_be_read_again() {
        let text = "a,b\n1,2\n".repeat(50_000);
        let source = Box::new(io::Cursor::new(text.clone()));
        let (mut file, mut kept) = spool(source, SPOOL_BYTES_MAX).expect("a file");
        assert!(io::read_to_string(&mut kept).expect("reads") == text);
        assert_eq!(kept.read(&mut [0]).expect("is still at its end"), 0);
        assert!(file.metadata().expect("a length").len() < 10_000, "it is compressed");
        file.rewind().expect("a file");
        assert!(zstd::decode_all(file).expect("reads") == text.as_bytes());
    }

    #[test]
    fn more_than_may_be_kept_is_refused() {
        // Numbers that do not shrink to nothing.
        let text: String =
            (0..200_000_u64).map(|at| at.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_string()).collect();
        let (_, mut kept) = spool(Box::new(io::Cursor::new(text)), 1 << 20).expect("keeps");
        let error = kept.read_to_end(&mut Vec::new()).expect_err("too much");
        assert!(error.to_string().contains("(1 MiB, compressed)"), "{error}");
    }
}
