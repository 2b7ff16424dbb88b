//! Damage to the data files of a running node.

use std::fs::{self, File};
use std::io::{ErrorKind, Read};
use std::os::unix::fs::FileExt;

use anyhow::Result;

use super::Cluster;

impl Cluster {
    /// Whether a data file of a node contains these bytes.
    ///
    /// # Errors
    /// If the files cannot be read.
    pub fn has_in_data_file(&self, number: usize, bytes: &[u8]) -> Result<bool> {
        Ok(!self.find(number, bytes)?.is_empty())
    }

    /// Inverts the first of these bytes in every data file of a node that contains them. A second
    /// call therefore affects only new files.
    ///
    /// # Errors
    /// If the files cannot be read or written.
    pub fn damage(&self, number: usize, bytes: &[u8]) -> Result<()> {
        let Some(first) = bytes.first() else { return Ok(()) };
        for (file, offset) in self.find(number, bytes)? {
            file.write_all_at(&[!first], offset)?;
        }
        Ok(())
    }

    /// Overwrites the start of every data file of the meta shard on a node. Returns whether there is
    /// such a file.
    ///
    /// # Errors
    /// If the files cannot be read or written.
    pub fn damage_meta(&self, number: usize) -> Result<bool> {
        // A file contains the name of its column family, which has the shard's id.
        let files = self.find(number, format!("s{}.g", u32::MAX).as_bytes())?;
        files.iter().try_for_each(|(file, _)| file.write_all_at(b"damaged", 0))?;
        Ok(!files.is_empty())
    }

    fn find(&self, number: usize, bytes: &[u8]) -> Result<Vec<(File, u64)>> {
        let entries = fs::read_dir(self.node_at(number)?.data.join("db"))?;
        let paths = entries.flatten().map(|entry| entry.path());
        let mut found = Vec::new();
        for path in paths.filter(|path| path.extension().is_some_and(|it| it == "sst")) {
            let mut file = match File::options().read(true).write(true).open(path) {
                // A compaction has just replaced the file.
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                opened => opened?,
            };
            let mut content = Vec::new();
            file.read_to_end(&mut content)?;
            if let Some(offset) = content.windows(bytes.len().max(1)).position(|it| it == bytes) {
                found.push((file, offset.try_into()?));
            }
        }
        Ok(found)
    }
}
