//! Runs commands that are written as one line, with spaces between their arguments.

use breccia_testkit::process::{Node, Said};

#[track_caller]
pub(crate) fn run(node: &Node, line: &str) -> Said {
    node.run(&line.split(' ').collect::<Vec<_>>())
}

#[track_caller]
pub(crate) fn run_all(node: &Node, lines: &[&str]) {
    for line in lines {
        run(node, line).ok();
    }
}

/// Asserts that a command exited with this code, and that its error has all of these texts.
#[track_caller]
pub(crate) fn assert_fails(said: &Said, code: i32, texts: &[&str]) {
    assert!(said.code == code && texts.iter().all(|text| said.err.contains(text)), "{said:?}");
}
