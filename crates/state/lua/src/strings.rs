//! Interns long strings in linear time, however similar they are.
//!
//! The interpreter's hash samples about 32 bytes of a string, so documents of equal length often
//! collide. Only the first long string with each hash stays in the interpreter's string table, and
//! an index by the whole contents holds the others. Equal strings must be the same object, so
//! every string that may be long must pass through [`intern`] or [`deduplicate`].

use std::collections::{BTreeSet, HashMap};
use std::hash::BuildHasher;

use rilua::vm::state::LuaState;

use crate::frame::{self, StringRef};
use crate::meter;

/// From this length on, the interpreter's hash of a string skips bytes.
pub(crate) const SAMPLED_BYTES_MIN: usize = 32;

#[derive(Default)]
pub(crate) struct LongStrings {
    /// The interpreter's hashes of all long strings.
    sampled_hashes: BTreeSet<u32>,
    /// The strings outside the interpreter's table, by a hash of all their bytes. The hash has a
    /// random key, so neither a result nor a charge may depend on it.
    colliding: HashMap<u64, Vec<StringRef>>,
}

pub(crate) fn intern(lua: &mut LuaState, text: &[u8]) -> StringRef {
    let strings_before = lua.gc.string_arena.len();
    let text = lua.gc.intern_string(text);
    deduplicate(lua, text, strings_before)
}

/// Returns the string to use in place of `text`, which the interpreter has just interned.
/// `strings_before` is the number of strings that existed before.
pub(crate) fn deduplicate(lua: &mut LuaState, text: StringRef, strings_before: u32) -> StringRef {
    let arena = &lua.gc.string_arena;
    let Some(string) = arena.get(text) else { return text };
    if string.len() < SAMPLED_BYTES_MIN || arena.len() == strings_before {
        return text;
    }
    let sampled_hash = string.hash();
    meter::with(|meter| {
        let mut strings = meter.long_strings.borrow_mut();
        if strings.sampled_hashes.insert(sampled_hash) {
            return text;
        }
        lua.gc.strings.remove(text, &lua.gc.string_arena);
        let bytes = frame::bytes(lua, text);
        let hash = strings.colliding.hasher().hash_one(bytes);
        let candidates = strings.colliding.entry(hash).or_default();
        let existing = candidates.iter().copied().find(|&other| frame::bytes(lua, other) == bytes);
        existing.unwrap_or_else(|| {
            candidates.push(text);
            text
        })
    })
}

/// Returns the part of a string that a function of the C library sees.
pub(crate) fn until_zero(text: &[u8]) -> &[u8] {
    text.split(|&byte| byte == 0).next().unwrap_or_default()
}

impl LongStrings {
    /// Forgets the strings that a collection has freed.
    pub(crate) fn sweep(&mut self, lua: &LuaState) {
        let arena = &lua.gc.string_arena;
        let long = arena.iter().filter(|(_, text, _)| text.len() >= SAMPLED_BYTES_MIN);
        self.sampled_hashes = long.map(|(_, text, _)| text.hash()).collect();
        self.colliding.retain(|_, candidates| {
            candidates.retain(|&text| arena.is_valid(text));
            !candidates.is_empty()
        });
    }
}
