//! Creates and reconfigures column families without rewriting RocksDB's OPTIONS file.
//!
//! After each such change, RocksDB writes the options of all families to that file and parses them
//! again, so the time to create shards would grow with the square of their number. Breccia never
//! reads the file, but no option turns it off. Instead, the file system in `page_cache.cc` rejects
//! it. The change is complete by then, and any error of the change itself takes precedence.
//!
//! Imports and drops must still write the file: after that error, RocksDB would not import the
//! files, and the bindings would keep the handle of the dropped family, and with it its files.

use std::ffi::{CStr, c_char};
use std::ptr;

use rocksdb::{AsColumnFamilyRef, Error, Options};

use super::Database;

/// The message of the rejection, which also appears in RocksDB's LOG file.
const SKIPPED: &CStr = c"Breccia skips this file on purpose";

unsafe extern "C" {
    fn breccia_reject_options_files(message: *const c_char);
}

/// Creates an empty family.
pub(super) fn create_empty_family(
    database: &Database,
    name: &str,
    options: &Options,
) -> Result<(), Error> {
    // Unlike `create_cf`, this keeps the handle of a family that was created despite an error.
    without_options_file(|| database.create_cfs([name], options))
}

/// Changes options of a family until the database is closed.
pub(super) fn set_family_options(
    database: &Database,
    family: &impl AsColumnFamilyRef,
    options: &[(&str, &str)],
) -> Result<(), Error> {
    without_options_file(|| database.set_options_cf(family, options))
}

fn without_options_file(change: impl FnOnce() -> Result<(), Error>) -> Result<(), Error> {
    // SAFETY: the message is a static C string.
    unsafe { breccia_reject_options_files(SKIPPED.as_ptr()) };
    let changed = change();
    // SAFETY: the function accepts a null pointer.
    unsafe { breccia_reject_options_files(ptr::null()) };
    match changed {
        Err(error) if error.to_string().contains(&*SKIPPED.to_string_lossy()) => Ok(()),
        changed => changed,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;

    use super::*;
    use crate::rocks::page_cache::with_file_system;

    #[test]
    fn families_change_without_an_options_file_and_real_errors_are_reported() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut options = with_file_system(Options::default()).expect("configures");
        options.create_if_missing(true);
        let database = Database::open(&options, directory.path()).expect("opens");
        let files = || -> BTreeSet<_> {
            let entries = fs::read_dir(directory.path()).expect("lists");
            entries.flatten().map(|entry| entry.file_name()).collect()
        };
        let before = files();

        create_empty_family(&database, "new", &options).expect("creates");
        create_empty_family(&database, "new", &options).expect_err("the family exists");
        let family = database.cf_handle("new").expect("a handle");
        let set = |name| set_family_options(&database, &family, &[(name, "true")]);
        set("disable_auto_compactions").expect("sets");
        set("unknown").expect_err("the option does not exist");

        assert_eq!(files(), before);
        let stored = Database::list_cf(&options, directory.path()).expect("lists");
        assert_eq!(stored, ["default", "new"]);
        database.drop_cf("new").expect("the file is allowed again");
    }
}
