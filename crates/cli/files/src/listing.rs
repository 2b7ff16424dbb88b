//! Finds the files that an argument of an import stands for, and notes what it leaves out.

mod local;
mod objects;
mod pattern;
mod tree;

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

pub use self::local::{Directories, directories, survey_directories};
use self::pattern::{Pattern, WILDCARDS};
pub use self::tree::finished_name;
use self::tree::{Kind, Tree};
use crate::archive::Archive;
use crate::input::Origin;
use crate::s3::{self, Credentials};
use crate::{Input, LakeTable, Omission};

/// The argument that means standard input.
const STANDARD_INPUT: &str = "-";

/// What an argument of an import stands for.
#[derive(Debug, Default)]
pub struct Listing {
    /// The files, sorted by name.
    pub inputs: Vec<Input>,
    /// Everything else that the argument covers.
    pub omissions: Vec<Omission>,
    /// A table in, at or above the argument, to which some of the files belong.
    pub lake_table: Option<LakeTable>,
    /// Whether the argument stands for all files of a directory, rather than for chosen ones.
    pub is_whole_directory: bool,
}

/// Returns only the files that [`survey`] finds.
///
/// # Errors
/// If there is no such file, or the directory or bucket cannot be listed.
pub fn list(argument: &Path, credentials: Credentials) -> io::Result<Vec<Input>> {
    Ok(survey(argument, credentials)?.inputs)
}

/// Lists the files of a path, a directory, a glob pattern or an S3 URL. A ZIP archive stands for
/// its entries. Below a directory, names that start with `.` or `_` are skipped.
///
/// # Errors
/// If there is no such file, or the directory or bucket cannot be listed.
pub fn survey(argument: &Path, credentials: Credentials) -> io::Result<Listing> {
    let name = argument.to_string_lossy();
    let mut listing = match s3::split(&name) {
        _ if name == STANDARD_INPUT => {
            Listing::of(Input::named("standard input", Origin::StandardInput))
        }
        Some((bucket, key)) => objects::list(bucket, key, credentials)?,
        None => match fs::metadata(argument) {
            Ok(metadata) if metadata.is_dir() => local::list(argument, &Pattern::default())?,
            Ok(_) => local::list_file(argument),
            Err(error) if !name.contains(WILDCARDS) => return Err(error),
            Err(_) => {
                let (directory, pattern) = Pattern::split(&name)?;
                local::list(Path::new(directory), &pattern)?
            }
        },
    };
    for input in std::mem::take(&mut listing.inputs) {
        let name = input.relative.clone().map(|name| name + ": ").unwrap_or_default();
        let in_file = |error| io::Error::other(format!("{name}{error}"));
        match input.archive().map_err(in_file)? {
            Some(archive) => listing.add_entries(&input, &archive).map_err(in_file)?,
            None => listing.inputs.push(input),
        }
    }
    if listing.inputs.is_empty() {
        let omission = listing.omissions.iter().find(|omission| !omission.reason.is_routine());
        let cause = omission.map(|omission| format!("; {omission}")).unwrap_or_default();
        let message = format!("no files were found there{cause}");
        return Err(io::Error::new(ErrorKind::NotFound, message));
    }
    Ok(listing)
}

impl Listing {
    fn of(input: Input) -> Self {
        Self { inputs: vec![input], ..Self::default() }
    }

    fn add_entries(&mut self, file: &Input, archive: &Archive) -> io::Result<()> {
        let mut tree = Tree::new(&file.name);
        for (name, index) in archive.files()? {
            if archive.is_link(index)? {
                tree.add(name, Kind::Link { target: None });
            } else {
                tree.add(name, Kind::File(Origin::Entry(archive.clone(), index)));
            }
        }
        let entries = tree.select(&Pattern::default());
        for mut entry in entries.inputs {
            if let Some(outer) = &file.relative {
                entry.relative = entry.relative.map(|inner| format!("{outer}/{inner}"));
            }
            self.inputs.push(entry);
        }
        self.omissions.extend(entries.omissions);
        self.lake_table = self.lake_table.take().or(entries.lake_table);
        self.is_whole_directory |= file.relative.is_none();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use zip::write::{SimpleFileOptions, ZipWriter};

    use super::*;
    use crate::{LakeFormat, Reason};

    #[test]
    fn a_directory_or_a_pattern_yields_its_visible_files_in_order() {
        let root = tempfile::tempdir().expect("a directory");
        for name in ["b.csv", "a[1].csv", "_SUCCESS", ".a.crc", "_tmp/c.csv", "at=10%3A30/d.csv"] {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().expect("a parent")).expect("creates");
            fs::write(path, "id\n").expect("writes");
        }
        let listed = |argument| list(&root.path().join(argument), Credentials::Anonymous);
        let names = |argument| {
            let inputs = listed(argument).expect("lists").into_iter();
            inputs.map(|input| input.relative.unwrap_or_default()).collect::<Vec<_>>()
        };
        assert_eq!(names(""), ["a[1].csv", "at=10%3A30/d.csv", "b.csv"]);
        assert_eq!(names("**/*.csv"), names(""));
        assert_eq!(names("*.csv"), ["a[1].csv", "b.csv"]);
        assert_eq!(names("a[1].csv"), [""], "an existing name is not a pattern");
        let partition = listed("*/*.csv").expect("lists")[0].partition();
        assert_eq!(partition, [("at".to_owned(), Some("10:30".to_owned()))]);
        assert!(listed("*.json").is_err() && listed("missing").is_err());
    }

    #[test]
    fn an_archive_is_checked_like_a_directory() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let options =
            SimpleFileOptions::default().compression_method(zip::CompressionMethod::Stored);
        let mut archive = ZipWriter::new(file.as_file());
        for name in ["t/a.parquet", "t/_delta_log/0.json", "_temporary/0/b", "__MACOSX/._a.csv"] {
            archive.start_file(name, options).expect("starts");
            archive.write_all(b"id").expect("writes");
        }
        archive.add_symlink("link.csv", "../other.csv", options).expect("adds");
        archive.finish().expect("finishes");

        let listing = survey(file.path(), Credentials::Anonymous).expect("lists");
        assert_eq!(listing.inputs.len(), 1);
        let reasons: Vec<_> = listing.omissions.iter().map(|omission| omission.reason).collect();
        assert_eq!(reasons, [Reason::UnfinishedJob, Reason::Link, Reason::HiddenDirectory]);
        let directory = format!("{}/t", file.path().display());
        assert_eq!(listing.lake_table, Some(LakeTable { directory, format: LakeFormat::Delta }));
    }
}
