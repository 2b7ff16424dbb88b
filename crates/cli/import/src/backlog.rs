//! Keeps the checked rows of an import in a temporary file, so that they are parsed only once.
//!
//! ```text
//! block   compressed length | length | lz4(row…)
//! row     line u64 | form u8 | [version i64] | [expiry i64] | 2 × (length u32 | bytes)
//! ```

use std::io::{self, Read, Seek, Write};

use anyhow::{Context, Result};
use breccia_client::Timestamp;
use breccia_transfer::exported::{Content, ExportedRow};
use bytes::{Buf, BufMut, Bytes};
use tempfile::SpooledTempFile;

/// The size up to which the rows stay in memory, compressed.
const MEMORY_BYTES_MAX: usize = 16 << 20;
/// The size of the rows that are compressed together.
const BLOCK_BYTES: usize = 256 << 10;

const IS_STATE: u8 = 1;
const IS_DELETED: u8 = 2;
const HAS_VERSION: u8 = 4;
const HAS_EXPIRY: u8 = 8;

/// The rows so far.
pub(super) struct Backlog {
    file: SpooledTempFile,
    block: Vec<u8>,
    rows: u64,
}

/// Reads a backlog.
pub(super) struct Replay {
    file: SpooledTempFile,
    /// The unread rest of the current block.
    block: Bytes,
    /// The position of the next row, from 0.
    position: u64,
    rows: u64,
}

impl Backlog {
    pub(super) fn new() -> Self {
        Self { file: SpooledTempFile::new(MEMORY_BYTES_MAX), block: Vec::new(), rows: 0 }
    }

    pub(super) fn push(&mut self, line: u64, row: &ExportedRow) -> io::Result<()> {
        let form = match row.content {
            Content::Value(_) => 0,
            Content::State(_) => IS_STATE,
            Content::Deleted => IS_DELETED,
        };
        let times =
            row.version.map_or(0, |_| HAS_VERSION) | row.expires_at.map_or(0, |_| HAS_EXPIRY);
        self.block.put_u64_le(line);
        self.block.put_u8(form | times);
        for time in row.version.into_iter().chain(row.expires_at) {
            self.block.put_i64_le(time.as_micros());
        }
        for bytes in [&row.key, row.content.bytes()] {
            self.block.put_u32_le(bytes.len().try_into().map_err(io::Error::other)?);
            self.block.extend_from_slice(bytes);
        }
        self.rows += 1;
        if self.block.len() >= BLOCK_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        let compressed = lz4_flex::block::compress(&self.block);
        self.file
            .write_all(&[compressed.len(), self.block.len()].map(usize::to_le_bytes).concat())?;
        self.block.clear();
        self.file.write_all(&compressed)
    }

    pub(super) fn into_replay(mut self) -> io::Result<Replay> {
        self.flush()?;
        self.file.rewind()?;
        Ok(Replay { file: self.file, block: Bytes::new(), position: 0, rows: self.rows })
    }
}

impl Replay {
    pub(super) const fn rows(&self) -> u64 {
        self.rows
    }

    /// Returns the next row whose position is wanted, with its line.
    pub(super) fn find(
        &mut self,
        is_wanted: impl Fn(u64) -> bool,
    ) -> Result<Option<(u64, ExportedRow)>> {
        while self.position < self.rows {
            let row = self.read().context("cannot read the temporary file of the rows")?;
            self.position += 1;
            if is_wanted(self.position - 1) {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    pub(super) fn rewind(&mut self) -> io::Result<()> {
        self.block.clear();
        self.position = 0;
        self.file.rewind()
    }

    fn read(&mut self) -> Result<(u64, ExportedRow)> {
        if self.block.is_empty() {
            let mut lengths = [[0; size_of::<usize>()]; 2];
            self.file.read_exact(lengths.as_flattened_mut())?;
            let [stored, length] = lengths.map(usize::from_le_bytes);
            let mut compressed = vec![0; stored];
            self.file.read_exact(&mut compressed)?;
            self.block = lz4_flex::block::decompress(&compressed, length)?.into();
        }
        let line = self.block.try_get_u64_le()?;
        let form = self.block.try_get_u8()?;
        let version = (form & HAS_VERSION != 0).then(|| self.time()).transpose()?;
        let expires_at = (form & HAS_EXPIRY != 0).then(|| self.time()).transpose()?;
        let key = self.bytes()?;
        let bytes = self.bytes()?;
        let content = match form & (IS_STATE | IS_DELETED) {
            IS_STATE => Content::State(bytes),
            IS_DELETED => Content::Deleted,
            _ => Content::Value(bytes),
        };
        Ok((line, ExportedRow { key, content, version, expires_at }))
    }

    fn time(&mut self) -> Result<Timestamp> {
        Ok(Timestamp::from_micros(self.block.try_get_i64_le()?))
    }

    fn bytes(&mut self) -> Result<Bytes> {
        let length = usize::try_from(self.block.try_get_u32_le()?)?;
        anyhow::ensure!(length <= self.block.len(), "a row is truncated");
        Ok(self.block.split_to(length))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_row_comes_back_as_it_was() {
        let time = |micros| Some(Timestamp::from_micros(micros));
        let forms = [
            (Content::Value("v".repeat(BLOCK_BYTES).into()), None, time(2)),
            (Content::State(Bytes::new()), time(-1), time(2)),
            (Content::Deleted, time(1), None),
        ];
        let rows = forms.map(|(content, version, expires_at)| ExportedRow {
            key: "k".into(),
            content,
            version,
            expires_at,
        });
        let mut backlog = Backlog::new();
        (1..).zip(&rows).for_each(|(line, row)| backlog.push(line, row).expect("writes"));
        let mut replay = backlog.into_replay().expect("writes");
        for _ in 0..2 {
            let read = std::iter::from_fn(|| replay.find(|_| true).expect("reads"));
            assert!(read.eq((1..).zip(rows.clone())));
            replay.rewind().expect("rewinds");
        }
    }
}
