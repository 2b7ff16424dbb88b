//! The links, test names and excerpts in the Markdown files match the repository.

#![allow(clippy::expect_used, reason = "tests panic")]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The root of the checkout. Cargo runs a test in the directory of its crate.
const ROOT: &str = "../../..";
/// Test names are sentences. Shorter identifiers are taken to be fields or options.
const TEST_NAME_WORDS_MIN: usize = 4;

#[test]
fn every_test_that_the_manual_cites_exists() {
    let sources: Vec<_> = files(Path::new(ROOT), "rs").iter().map(read).collect();
    let tests: BTreeSet<_> = sources.iter().flat_map(|source| test_names(source)).collect();
    let (mut checked, mut missing) = (0, Vec::new());
    for page in files(Path::new(ROOT), "md") {
        let text = prose(&page);
        for cited in text.split('`').skip(1).step_by(2).filter(|code| is_test_name(code)) {
            checked += 1;
            let exists = match cited.strip_suffix('…') {
                Some(prefix) => tests.iter().any(|test| test.starts_with(prefix)),
                None => tests.contains(cited),
            };
            if !exists {
                missing.push(format!("{}: {cited}", page.display()));
            }
        }
    }
    assert!(missing.is_empty(), "these tests do not exist: {missing:#?}");
    assert!(checked >= 100, "only {checked} test names were checked");
}

#[test]
fn every_test_of_the_release_tier_exists() {
    let sources: Vec<_> = files(Path::new(ROOT), "rs").iter().map(read).collect();
    let listed = read(Path::new(ROOT).join("tools/test/release.txt"));
    let paths = listed.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let tests: BTreeSet<_> = sources.iter().flat_map(|source| test_names(source)).collect();
    let is_missing = |path: &&str| !tests.contains(path.rsplit("::").next().unwrap_or(path));
    assert_eq!(paths.filter(is_missing).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn every_relative_link_and_anchor_resolves() {
    let (mut links_checked, mut anchors_checked, mut broken) = (0, 0, Vec::new());
    for page in files(Path::new(ROOT), "md") {
        let text: String = prose(&page).split('`').step_by(2).collect();
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains(':')) {
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if path.is_empty() { page.clone() } else { page.with_file_name(path) };
            links_checked += 1;
            anchors_checked += usize::from(!anchor.is_empty());
            let resolves =
                target.exists() && (anchor.is_empty() || anchors(&target).contains(anchor));
            if !resolves {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "these links are broken: {broken:#?}");
    assert!(links_checked >= 300, "only {links_checked} links were checked");
    assert!(anchors_checked >= 200, "only {anchors_checked} anchors were checked");
}

#[test]
fn the_service_in_the_readme_is_an_excerpt_of_the_stock_example() {
    let readme = read(Path::new(ROOT).join("README.md"));
    let (_, rest) = readme.split_once("```rust\n").expect("a block of Rust");
    let (excerpt, _) = rest.split_once("```").expect("the end of the block");
    let shown: Vec<_> = excerpt.lines().map(str::trim_start).collect();
    assert!(shown.len() >= 5, "the excerpt has only {} lines", shown.len());

    let source = read(Path::new(ROOT).join("examples/stock/src/shop.rs"));
    let lines: Vec<_> = source.lines().map(str::trim_start).collect();
    let is_excerpt = lines.windows(shown.len()).any(|window| window == shown);
    assert!(is_excerpt, "the example does not contain these lines:\n{excerpt}");
}

#[test]
fn the_table_of_contents_lists_every_page() {
    let docs = Path::new(ROOT).join("docs");
    let contents = read(docs.join("README.md"));
    for page in files(&docs, "md").iter().filter(|page| !page.ends_with("README.md")) {
        let name = page.strip_prefix(&docs).expect("a page of the manual").display();
        assert!(contents.contains(&format!("]({name})")), "docs/README.md does not list {name}");
    }
}

/// Lists the files with an extension, omitting hidden directories, build output and node data.
fn files(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).expect("a readable directory") {
        let entry = entry.expect("a directory entry");
        let (path, name) = (entry.path(), entry.file_name());
        if entry.file_type().expect("a file type").is_dir() {
            let omitted = [".", "target", "node_modules", "breccia-data", "secrets"];
            if !omitted.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
                found.extend(files(&path, extension));
            }
        } else if path.extension().is_some_and(|actual| actual == extension) {
            found.push(path);
        }
    }
    found
}

fn read(path: impl AsRef<Path>) -> String {
    let name = path.as_ref().display().to_string();
    fs::read_to_string(path).expect(&name)
}

/// Returns the names of the functions that have a test attribute.
fn test_names(source: &str) -> impl Iterator<Item = &str> {
    let attributes = ["#[test]", "#[tokio::test"].into_iter();
    let tests = attributes.flat_map(move |attribute| source.split(attribute).skip(1));
    tests.filter_map(|test| test.split_once("fn ")?.1.split('(').next())
}

/// Returns the text of a page without its fenced code blocks.
fn prose(page: &Path) -> String {
    read(page).split("```").step_by(2).collect()
}

/// Whether a code span is a test name, which may be shortened with `…`, rather than a metric.
fn is_test_name(code: &str) -> bool {
    let name = code.trim_end_matches('…');
    let is_metric = ["breccia_", "process_", "_"].iter().any(|prefix| name.starts_with(prefix));
    let is_identifier = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'));
    is_identifier && !is_metric && name.split('_').count() >= TEST_NAME_WORDS_MIN
}

/// Returns the anchors that GitHub generates for the headings of a page.
fn anchors(page: &Path) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for heading in prose(page).lines().filter(|line| line.starts_with('#')) {
        let mut base = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        base.retain(|letter| letter.is_alphanumeric() || matches!(letter, '-' | '_'));
        let (mut anchor, mut duplicates) = (base.clone(), 0);
        while !anchors.insert(anchor) {
            duplicates += 1;
            anchor = format!("{base}-{duplicates}");
        }
    }
    anchors
}
