//! Runs the table of DataFusion's faults in `src/corrections/README.md`.

use std::collections::HashSet;

use crate::forms::{check, tables};

const FOLDER: &str = "src/corrections";
const PAGE: &str = include_str!("../../src/corrections/README.md");

/// Returns the file, the query and the right result of each fault.
fn faults() -> impl Iterator<Item = [&'static str; 3]> {
    PAGE.lines().filter(|line| line.starts_with("| `")).map(|line| {
        let cells = Vec::from_iter(line.split('|').map(|cell| cell.trim().trim_matches('`')));
        let ["", file, _, query, right, ""] = cells[..] else { panic!("{line}") };
        [file, query, right]
    })
}

#[tokio::test]
async fn every_fault_is_corrected() {
    let cases = Vec::from_iter(faults().map(|[_, query, right]| (query, right)));
    check(&tables().await, &cases).await;
}

#[test]
fn the_table_lists_every_correction() {
    let listed: HashSet<_> = faults().map(|[file, ..]| file).collect();
    for entry in std::fs::read_dir(FOLDER).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        assert!(!name.ends_with(".rs") || listed.contains(&*name), "{name} has no query");
    }
    for file in listed {
        assert!(std::fs::exists(format!("{FOLDER}/{file}")).unwrap(), "{file} does not exist");
    }
}
