//! The files to which sorts, aggregations and joins write the rows that do not fit in memory.

use std::fs::File;
use std::io::{self, BufWriter, Read, Write};
use std::pin::Pin;
use std::sync::Arc;

use breccia_store::{Scratch, ScratchFile};
use bytes::Bytes;
use datafusion::common::Result;
use datafusion::execution::{DiskManager, SpillFile, SpillWriter, TempFileFactory};
use futures::stream::{self, Stream};

use crate::limits::MERGED_FILES_MAX;

/// Bytes that are written, or read, at a time.
const CHUNK_BYTES: usize = 64 << 10;

/// The disk space for the spilled rows of all queries on a node.
#[derive(Debug)]
pub(crate) struct Disk(pub(crate) Arc<Scratch>);

/// A file of spilled rows, which is removed when its last clone is dropped.
#[derive(Debug, Clone)]
pub(crate) struct Spill(Arc<ScratchFile>);

impl Disk {
    /// Returns the form in which DataFusion's operators use the disk.
    pub(crate) fn manager(self: &Arc<Self>) -> Result<Arc<DiskManager>> {
        let builder = DiskManager::builder().with_temp_file_factory(Arc::clone(self) as _);
        builder.with_max_spill_merge_fan_in(MERGED_FILES_MAX).build().map(Arc::new)
    }

    pub(crate) fn file(&self) -> Spill {
        Spill(Arc::new(self.0.file()))
    }
}

impl TempFileFactory for Disk {
    fn create_temp_file(&self, _: &str) -> Result<Arc<dyn SpillFile>> {
        Ok(Arc::new(self.file()))
    }
}

impl Spill {
    pub(crate) fn writer(&self) -> BufWriter<Self> {
        BufWriter::with_capacity(CHUNK_BYTES, self.clone())
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.0.bytes()
    }

    /// Opens the file, which must not be empty. It stays readable after it has been removed.
    pub(crate) fn open(&self) -> io::Result<File> {
        File::open(self.0.path())
    }
}

impl Write for Spill {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.append(bytes).map(|()| bytes.len()).map_err(|error| {
            let advice = match error.kind() {
                io::ErrorKind::QuotaExceeded => "give the node more --query-disk or --memory",
                _ => "free disk space, or give the node more --memory",
            };
            let reason = format!("cannot spill rows to disk: {error}; select fewer rows, {advice}");
            io::Error::new(error.kind(), reason)
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl SpillFile for Spill {
    fn size(&self) -> Option<u64> {
        Some(self.bytes())
    }

    fn read_stream(&self) -> Result<Pin<Box<dyn Stream<Item = Result<Bytes>> + Send>>> {
        let (spill, mut file) = (self.clone(), None);
        let mut next = move || {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            if spill.bytes() > 0 {
                let open = file.take().map_or_else(|| spill.open(), Ok)?;
                file.insert(open).take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
            }
            Ok(Some(Bytes::from(chunk)).filter(|chunk| !chunk.is_empty()))
        };
        Ok(Box::pin(stream::iter(std::iter::from_fn(move || next().transpose()))))
    }

    fn open_writer(&self) -> Result<Box<dyn SpillWriter>> {
        Ok(Box::new(Buffered(self.writer())))
    }
}

struct Buffered(BufWriter<Spill>);

impl Write for Buffered {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl SpillWriter for Buffered {
    fn finish(&mut self) -> Result<()> {
        Ok(self.flush()?)
    }
}
