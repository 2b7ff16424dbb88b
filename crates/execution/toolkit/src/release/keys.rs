//! The types of keys, and the rules by which one type reads the keys of another.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::registry::Keyed;

/// The type of a key: the Rust types of the parts of each component.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeyType(Vec<Vec<String>>);

/// How a method derives the partition key from its request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Partitioning {
    /// The Rust types of the key's parts.
    parts: Vec<String>,
    /// The number of buckets; 0 if each key is its own partition.
    buckets: u32,
}

impl KeyType {
    pub(super) fn new(components: Vec<Vec<&'static str>>) -> Self {
        Self(components.iter().map(|parts| owned(parts)).collect())
    }

    /// Whether this type decodes every key of the type `stored` as the same value.
    pub(super) fn reads(&self, stored: &Self) -> bool {
        all_pairs(&self.0, &stored.0, |new, old| {
            all_pairs::<String>(new, old, |new, old| reads(new, old))
        })
    }

    /// The type of the first component alone.
    pub(super) fn first(&self) -> Self {
        Self(self.0.iter().take(1).cloned().collect())
    }

    /// Whether the keys can start with the number of a bucket.
    pub(super) fn starts_with_number(&self) -> bool {
        self.0.first().is_some_and(|parts| is_number(parts))
    }
}

impl Partitioning {
    pub(super) fn new(keyed: Keyed) -> Self {
        Self { parts: owned(keyed.key_types), buckets: keyed.buckets }
    }

    /// Whether the partition key is a number.
    pub(super) fn is_number(&self) -> bool {
        self.buckets > 0 || is_number(&self.parts)
    }

    /// Whether a call would look in another bucket than under `stored`. Without buckets, the key
    /// is part of the rows, and the table's key type covers it.
    pub(super) fn moves_keys_of(&self, stored: &Self) -> bool {
        let is_alike = |new: &String, old: &String| encoding(new) == encoding(old);
        self.buckets != stored.buckets
            || self.buckets > 0 && !all_pairs(&self.parts, &stored.parts, is_alike)
    }
}

fn owned(parts: &[&str]) -> Vec<String> {
    parts.iter().map(|part| part.replace(' ', "")).collect()
}

fn all_pairs<T>(left: &[T], right: &[T], holds: impl Fn(&T, &T) -> bool) -> bool {
    left.len() == right.len() && left.iter().zip(right).all(|(left, right)| holds(left, right))
}

/// Whether the part `new` decodes every value of the part `old`. All integers share one encoding.
fn reads(new: &str, old: &str) -> bool {
    if let (Some(new), Some(old)) = (descending(new), descending(old)) {
        return reads(new, old);
    }
    new == old
        || matches!(
            (old, new),
            ("String" | "Vec<u8>" | "Bytes", "Vec<u8>" | "Bytes")
                | ("bool", "u32" | "i32" | "u64" | "i64")
                | ("u32", "u64" | "i64")
                | ("i32", "i64")
        )
}

fn descending(part: &str) -> Option<&str> {
    part.strip_prefix("Down<")?.strip_suffix('>')
}

/// A name that is the same for all parts that encode equal values alike.
fn encoding(part: &str) -> &str {
    match part {
        "String" | "Vec<u8>" | "Bytes" => "bytes",
        "bool" | "u32" | "i32" | "u64" | "i64" => "number",
        other => other,
    }
}

fn is_number(parts: &[String]) -> bool {
    matches!(parts, [part] if encoding(part) == "number")
}

/// Formats a list of types as Rust does.
fn tuple(types: &[String]) -> String {
    match types {
        [one] => one.clone(),
        several => format!("({})", several.join(", ")),
    }
}

impl fmt::Display for KeyType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let components: Vec<_> = self.0.iter().map(|parts| tuple(parts)).collect();
        match (self.0.as_slice(), tuple(&components)) {
            ([parts], first) if parts.len() > 1 => write!(f, "({first},)"),
            (_, all) => f.write_str(&all),
        }
    }
}

impl fmt::Display for Partitioning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.buckets {
            0 => write!(f, "{} keys without buckets", tuple(&self.parts)),
            buckets => write!(f, "{} keys in {buckets} buckets", tuple(&self.parts)),
        }
    }
}
