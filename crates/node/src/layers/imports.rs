//! Finds the imports between the crate's top-level modules in its source files.

use std::collections::BTreeMap;
use std::fs::read_to_string;

use super::tokens::{is_word_character, tokenize};

/// A path in one top-level module that leads into another.
pub(super) struct Import {
    pub(super) from: String,
    pub(super) to: String,
    pub(super) description: String,
}

/// The declarations of `lib.rs`.
pub(super) struct Root {
    /// The top-level modules, sorted by name.
    pub(super) modules: Vec<String>,
    /// The module or crate that each re-exported name comes from.
    origins: BTreeMap<String, String>,
}

/// The paths and module declarations of one file, outside its test modules.
#[derive(Default)]
struct Outline<'a> {
    paths: Vec<ItemPath<'a>>,
    /// The full names of the submodules that have their own files.
    submodules: Vec<String>,
}

struct ItemPath<'a> {
    /// The segments from the crate root.
    segments: Vec<&'a str>,
    alias: Option<&'a str>,
}

impl Root {
    pub(super) fn read() -> Self {
        let source = read_module("lib");
        let mut outline = Outline::of(&[], &source);
        outline.submodules.sort_unstable();
        let origins = outline.paths.iter().filter_map(|path| {
            let name = path.alias.or(path.segments.last().copied())?;
            Some((name.to_owned(), path.segments[0].to_owned()))
        });
        Self { origins: origins.collect(), modules: outline.submodules }
    }

    /// Returns the imports of the whole crate.
    pub(super) fn imports(&self) -> Vec<Import> {
        let mut imports = Vec::new();
        let mut pending = self.modules.clone();
        while let Some(module) = pending.pop() {
            let source = read_module(&module);
            let scope: Vec<_> = module.split("::").collect();
            let outline = Outline::of(&scope, &source);
            imports.extend(outline.paths.iter().filter_map(|path| self.resolve(&scope, path)));
            pending.extend(outline.submodules);
        }
        imports
    }

    /// Returns the imports that a module would have with this source.
    pub(super) fn imports_of(&self, module: &str, source: &str) -> Vec<Import> {
        let scope: Vec<_> = module.split("::").collect();
        let outline = Outline::of(&scope, source);
        outline.paths.iter().filter_map(|path| self.resolve(&scope, path)).collect()
    }

    /// Returns `None` if the path stays in its top-level module, or leads to another crate.
    fn resolve(&self, scope: &[&str], path: &ItemPath<'_>) -> Option<Import> {
        let first = path.segments.first().copied().unwrap_or("crate");
        let to = match self.origins.get(first) {
            Some(origin) if self.modules.contains(origin) => origin,
            Some(_) => return None,
            None => first,
        };
        (to != scope[0]).then(|| Import {
            from: scope[0].to_owned(),
            to: to.to_owned(),
            description: format!(
                "{} imports crate::{}",
                scope.join("::"),
                path.segments.join("::")
            ),
        })
    }
}

impl<'a> Outline<'a> {
    fn of(scope: &[&'a str], source: &'a str) -> Self {
        let mut outline = Self::default();
        outline.read_block(scope, &mut tokenize(source).as_slice());
        outline
    }

    /// Consumes the tokens up to and including the brace that closes the current block.
    fn read_block(&mut self, scope: &[&'a str], tokens: &mut &[&'a str]) {
        loop {
            let is_test = skip(tokens, &["#", "[", "cfg", "(", "test", ")", "]"]);
            skip(tokens, &["pub", "(", "crate", ")"]);
            skip(tokens, &["pub", "(", "super", ")"]);
            match *tokens {
                ["mod", name, delimiter, rest @ ..] => {
                    *tokens = rest;
                    let inner = [scope, &[*name]].concat();
                    let mut discarded = Self::default();
                    let outline = if is_test { &mut discarded } else { &mut *self };
                    if *delimiter == "{" {
                        outline.read_block(&inner, tokens);
                    } else {
                        outline.submodules.push(inner.join("::"));
                    }
                }
                ["use", rest @ ..] => {
                    *tokens = rest;
                    self.read_tree(scope.to_vec(), tokens);
                }
                ["crate" | "super", "::", ..] => self.read_tree(scope.to_vec(), tokens),
                _ => match tokens.split_off_first().copied() {
                    Some("{") => self.read_block(scope, tokens),
                    Some("}") | None => return,
                    Some(_) => {}
                },
            }
        }
    }

    /// Consumes a path or a `use` tree that is relative to `segments`.
    fn read_tree(&mut self, mut segments: Vec<&'a str>, tokens: &mut &[&'a str]) {
        skip(tokens, &["::"]);
        while let Some(&token) = tokens.split_off_first() {
            match token {
                "{" => {
                    while !tokens.is_empty() && !skip(tokens, &["}"]) {
                        self.read_tree(segments.clone(), tokens);
                        skip(tokens, &[","]);
                    }
                    return;
                }
                "crate" => segments.clear(),
                "super" => segments.truncate(segments.len() - 1),
                "self" => {}
                name if name == "*" || name.starts_with(is_word_character) => segments.push(name),
                _ => break,
            }
            if !skip(tokens, &["::"]) {
                break;
            }
        }
        let alias = if skip(tokens, &["as"]) { tokens.split_off_first().copied() } else { None };
        self.paths.push(ItemPath { segments, alias });
    }
}

/// Consumes `expected` if the tokens start with it, and returns whether they did.
fn skip(tokens: &mut &[&str], expected: &[&str]) -> bool {
    let is_next = tokens.starts_with(expected);
    if is_next {
        *tokens = &tokens[expected.len()..];
    }
    is_next
}

/// Reads relative to the package directory, in which Cargo runs tests. A path fixed at compile time
/// could belong to another checkout that shares the target directory.
fn read_module(module: &str) -> String {
    let stem = format!("src/{}", module.replace("::", "/"));
    read_to_string(format!("{stem}.rs"))
        .or_else(|_| read_to_string(format!("{stem}/mod.rs")))
        .unwrap_or_else(|error| panic!("cannot read the module at {stem}: {error}"))
}
