//! A consumer that follows the changes of the load's counters through an upgrade.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use breccia_testkit::process::{Node, in_folder, program, run};
use serde_json::Value;
use tempfile::TempDir;

const CURSOR_FILE: &str = "cursor";

/// The `changes` command of a released version, with its cursor file.
pub(super) struct Consumer {
    binary: PathBuf,
    folder: TempDir,
    /// The cursor that the released version issued before the first write.
    first_cursor: String,
    /// The changes so far, one on each line.
    received: String,
}

impl Consumer {
    /// Turns on the feed of the table `redis`, which must be empty, and gets a cursor.
    pub(super) fn start(released: &Path, node: &Node) -> Self {
        node.run(&["table", "alter", "redis", "--changes", "1h"]).ok();
        let folder = tempfile::tempdir().expect("a folder");
        let received = follow(released, folder.path(), node);
        let first_cursor = std::fs::read_to_string(folder.path().join(CURSOR_FILE)).expect("reads");
        Self { binary: released.to_owned(), folder, first_cursor, received }
    }

    /// Reads the changes after the saved cursor through a node.
    pub(super) fn catch_up(&mut self, node: &Node) {
        self.received += &follow(&self.binary, self.folder.path(), node);
    }

    /// Asserts that each increment arrived once and in order, and that this build's command reads
    /// them all again from the first cursor. The load must have ended.
    pub(super) fn assert_complete(mut self, node: &Node) {
        let mut expected = values_by_key(&node.run(&["export", "redis", "--rows-only"]).ok());
        assert!(!expected.is_empty(), "the load wrote no counter");
        for values in expected.values_mut() {
            let final_count = values[0];
            *values = (1..=final_count).collect();
        }
        self.catch_up(node);
        assert_eq!(values_by_key(&self.received), expected);

        let file = self.folder.path().join(CURSOR_FILE);
        std::fs::write(&file, &self.first_cursor).expect("writes");
        let replayed = follow(&program("breccia"), self.folder.path(), node);
        assert_eq!(values_by_key(&replayed), expected);
    }
}

fn follow(binary: &Path, folder: &Path, node: &Node) -> String {
    let mut command = in_folder(Command::new(binary), folder);
    command.args(["changes", "redis", "--until-current", "--cursor-file", CURSOR_FILE]);
    command.args(["--server", &node.http]);
    // Only this build has --exec, and only an earlier one accepts a pipe.
    if binary == program("breccia") {
        command.args(["--exec", "cat"]);
    }
    run(&mut command, b"").ok()
}

/// The values of each counter in the lines of an export or a feed, in the order of the lines.
fn values_by_key(lines: &str) -> BTreeMap<String, Vec<u64>> {
    let mut values = BTreeMap::<String, Vec<u64>>::new();
    for line in lines.lines() {
        let row: Value = serde_json::from_str(line).expect(line);
        let key = row["key"].as_str().expect(line);
        let value = row["value"].as_str().expect(line).parse().expect(line);
        values.entry(key.to_owned()).or_default().push(value);
    }
    values
}
