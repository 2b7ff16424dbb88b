//! Random access to the bytes of a local file or of an object in S3.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use object_store::{GetOptions, ObjectMeta, ObjectStore};
use parking_lot::Mutex;

use crate::s3;

/// The bytes of an object that one request fetches.
const BLOCK_BYTES: u64 = 4 << 20;
/// The blocks of an object that are kept. A Parquet file is read at one place for each column.
const BLOCKS_KEPT: usize = 64;

/// A file or an object, and a position in it. Clones have positions of their own.
#[derive(Debug, Clone)]
pub struct Blob {
    stored: Arc<Stored>,
    position: u64,
}

#[derive(Debug)]
enum Stored {
    /// The part of a file from an offset to its end.
    File { file: File, start: u64 },
    /// A blob with other bytes at some positions.
    Patched { original: Blob, patches: BTreeMap<u64, u8> },
    Object {
        store: Arc<dyn ObjectStore>,
        object: ObjectMeta,
        blocks: Mutex<VecDeque<(u64, Bytes)>>,
    },
}

impl Blob {
    /// Takes the part of a regular file that begins at `start`.
    #[must_use]
    pub fn of_file(file: File, start: u64) -> Self {
        Self { stored: Arc::new(Stored::File { file, start }), position: 0 }
    }

    pub(crate) fn of_object(store: Arc<dyn ObjectStore>, object: ObjectMeta) -> Self {
        let stored = Stored::Object { store, object, blocks: Mutex::default() };
        Self { stored: Arc::new(stored), position: 0 }
    }

    pub(crate) fn patched(&self, patches: BTreeMap<u64, u8>) -> Self {
        Self { stored: Arc::new(Stored::Patched { original: self.at(0), patches }), position: 0 }
    }

    /// Returns the length, or 0 if it cannot be determined.
    #[must_use]
    pub fn length(&self) -> u64 {
        match &*self.stored {
            Stored::File { file, start } => {
                file.metadata().map_or(0, |metadata| metadata.len().saturating_sub(*start))
            }
            Stored::Object { object, .. } => object.size,
            Stored::Patched { original, .. } => original.length(),
        }
    }

    /// Returns a reader that starts at this position.
    #[must_use]
    pub fn at(&self, position: u64) -> Self {
        Self { stored: Arc::clone(&self.stored), position }
    }

    /// Whether the bytes at this position are `expected`.
    pub(crate) fn has_at(&self, position: u64, expected: &[u8]) -> io::Result<bool> {
        let mut found = Vec::new();
        self.at(position).take(expected.len() as u64).read_to_end(&mut found)?;
        Ok(found == expected)
    }
}

impl Read for Blob {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = match &*self.stored {
            Stored::File { file, start } => {
                file.read_at(buffer, start.saturating_add(self.position))?
            }
            Stored::Patched { original, patches } => {
                let count = original.at(self.position).read(buffer)?;
                for (position, patch) in patches.range(self.position..self.position + count as u64)
                {
                    let at = usize::try_from(position - self.position).map_err(io::Error::other)?;
                    buffer.get_mut(at).into_iter().for_each(|byte| *byte = *patch);
                }
                count
            }
            Stored::Object { object, .. } if self.position >= object.size => 0,
            Stored::Object { store, object, blocks } => {
                let (number, mut blocks) = (self.position / BLOCK_BYTES, blocks.lock());
                let kept = blocks.iter().position(|(kept, _)| *kept == number);
                let block = match kept.and_then(|at| blocks.remove(at)) {
                    Some((_, block)) => block,
                    None => fetch(store, object, number)?,
                };
                blocks.truncate(BLOCKS_KEPT - 1);
                blocks.push_front((number, block.clone()));
                let offset =
                    usize::try_from(self.position % BLOCK_BYTES).map_err(io::Error::other)?;
                block.get(offset..).unwrap_or_default().read(buffer)?
            }
        };
        self.position += count as u64;
        Ok(count)
    }
}

/// Fetches a block, provided that the object has not been replaced since it was listed.
fn fetch(store: &Arc<dyn ObjectStore>, object: &ObjectMeta, number: u64) -> io::Result<Bytes> {
    let range = number * BLOCK_BYTES..object.size.min((number + 1) * BLOCK_BYTES);
    let (store, path, length) =
        (Arc::clone(store), object.location.clone(), range.end - range.start);
    let options = GetOptions::new().with_range(Some(range)).with_if_match(object.e_tag.clone());
    let block = s3::wait(async move { store.get_opts(&path, options).await?.bytes().await })?;
    match block.len() as u64 == length {
        true => Ok(block),
        false => Err(io::Error::other("the store returned an incomplete response")),
    }
}

impl Seek for Blob {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::Current(offset) => self.position.checked_add_signed(offset),
            SeekFrom::End(offset) => self.length().checked_add_signed(offset),
        };
        self.position = position.ok_or(ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}
