//! Tests that the crate's top-level modules import only from lower layers.
//!
//! Every path counts as an import, except in comments and test modules. A method call has no path,
//! so these tests do not see which module defines a method of `Node`.

mod imports;
mod tokens;

use std::collections::BTreeSet;
use std::path::Path;

use self::imports::{Import, Root};

/// The layers, from the bottom up. The modules of a layer are independent, except in [`CYCLE`].
const LAYERS: &[&[&str]] = &[
    &["base", "program", "reexports", "rpc"],
    &["storage"],
    &["transactions"],
    &["cut", "feeds", "inspect", "recovery", "replace", "restore", "split", "typed"],
    &["backup", "indexes", "passes"],
    CYCLE,
    &["admin", "check"],
];

/// The modules that still import each other. Do not add to this list: give a new feature its own
/// type in a lower layer, and assemble it in `admin/wiring.rs`.
const CYCLE: &[&str] = &[
    "access", "cluster", "config", "handles", "node", "open", "redis", "report", "requests",
    "shared",
];

#[test]
fn every_module_is_in_exactly_one_layer() {
    let mut listed = LAYERS.concat();
    listed.sort_unstable();
    assert_eq!(Root::read().modules, listed, "update LAYERS and ARCHITECTURE.md");
}

#[test]
fn modules_import_only_from_lower_layers() {
    let found = violations(&Root::read().imports());
    assert!(found.is_empty(), "these imports break the order of LAYERS:\n{}", found.join("\n"));
}

#[test]
fn exactly_the_listed_modules_form_a_cycle() {
    let root = Root::read();
    let imports = root.imports();
    let mut cyclic = root.modules;
    cyclic.retain(|module| reachable(&imports, module).contains(module.as_str()));
    assert_eq!(cyclic, CYCLE, "remove the new cycle, or move a freed module to another layer");
}

#[test]
fn node_has_at_most_a_hundred_methods() {
    // The macro in `handles.rs` defines one method for each of its lines that names a handle.
    let handles = include_str!("handles.rs").split_once("\nhandles! {").expect("the list").1;
    let count = methods_of_node(Path::new("src")) + handles.matches(";\n").count();
    assert!(count > 50, "only {count} methods were found");
    assert!(count <= 100, "Node has {count} methods: add yours to a handle in handles.rs");
}

/// Counts the functions of every `impl Node` block in a file or directory.
fn methods_of_node(path: &Path) -> usize {
    if path.is_dir() {
        let entries = std::fs::read_dir(path).expect("lists");
        return entries.map(|entry| methods_of_node(&entry.expect("an entry").path())).sum();
    }
    let source = std::fs::read_to_string(path).expect("reads");
    let blocks = source.split("\nimpl Node {\n").skip(1);
    let lines = blocks.flat_map(|block| block.lines().take_while(|line| *line != "}"));
    lines.filter(|line| !line.trim_start().starts_with("//") && line.contains(" fn ")).count()
}

#[test]
fn an_upward_import_is_found_in_every_spelling() {
    let root = Root::read();
    for source in [
        "use crate::node::Node;",
        "use crate::{base::{context, view}, cluster::{self as up}};",
        "use {std::fmt, crate::cluster::*};",
        "use super::super::node::Node;",
        "use super::{local, super::node::Node};",
        "use crate::Node;",
        "use crate::{FsyncPolicy, NodeConfig as Config};",
        "use super::super::upgrade::UpgradeStatus;",
        "use crate::*;",
        "use crate as root;",
        "impl crate::Node {}",
        "fn f() { crate::cluster::run::<u8>(); }",
        "mod inner { fn f() {} use super::super::super::Node; }",
        "mod inner {} use super::super::Node;",
        "#[cfg(test)] mod tests { const C: char = '{'; } use crate::Node;",
        r#"fn f<'a>() { g('"', '\'', "//\"", r"\", crate::cores()) }"#,
    ] {
        assert_eq!(violations(&root.imports_of("storage::sample", source)).len(), 1, "{source}");
    }
}

#[test]
fn features_of_one_layer_may_not_import_each_other() {
    let imports = Root::read().imports_of("feeds", "use super::replace::Replacer;");
    assert_eq!(violations(&imports), ["feeds imports crate::replace::Replacer"]);
}

#[test]
fn downward_imports_comments_strings_and_test_modules_are_allowed() {
    let root = Root::read();
    for source in [
        "use crate::{base::view, storage::local, FsyncPolicy, RequestContext};",
        "pub(crate) fn f(&self) {} pub(super) use super::local::*;",
        "mod inner { use super::super::local; }",
        "/// [`crate::Node`]\n/* /* nested */ crate::Node */",
        r##"const S: [&str; 2] = ["crate::Node", r#"" crate::Node"#];"##,
        "#[cfg(test)] pub(crate) mod tests { fn f() {} use crate::Node; }",
    ] {
        assert!(violations(&root.imports_of("storage::sample", source)).is_empty(), "{source}");
    }
}

fn violations(imports: &[Import]) -> Vec<String> {
    let forbidden = imports.iter().filter(|import| !may_import(&import.from, &import.to));
    forbidden.map(|import| import.description.clone()).collect()
}

/// A target without a layer, such as the `*` of `crate::*`, may never be imported.
fn may_import(from: &str, to: &str) -> bool {
    let layer = |module| LAYERS.iter().position(|layer| layer.contains(&module));
    let is_downward = layer(to).is_some() && layer(to) < layer(from);
    is_downward || (CYCLE.contains(&from) && CYCLE.contains(&to))
}

/// The modules that `start` imports, directly or through others.
fn reachable<'a>(imports: &'a [Import], start: &'a str) -> BTreeSet<&'a str> {
    let mut reached = BTreeSet::new();
    let mut pending = vec![start];
    while let Some(module) = pending.pop() {
        for import in imports.iter().filter(|import| import.from == module) {
            if reached.insert(import.to.as_str()) {
                pending.push(&import.to);
            }
        }
    }
    reached
}
