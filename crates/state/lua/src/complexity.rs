//! Estimates from a source's tokens the work that takes the compiler quadratic time.

use std::collections::{BTreeMap, BTreeSet};

use rilua::compiler::lexer::Lexer;
use rilua::compiler::token::Token;
use rilua::vm::string::lua_hash;
use rilua::{LuaResult, runtime_error};

use crate::Dialect;
use crate::limits::{BRANCHES_MAX, HASH_COMPARISONS_MAX, NAME_COMPARISONS_MAX};

/// Lua's limit on the local variables that one function has in scope.
const LOCALS_MAX: usize = 200;
/// Lua's limit on the variables that one function captures.
const UPVALUES_MAX: usize = 60;
/// Strings that collide in a larger hash table also collide in one of this size.
const BUCKETS: u32 = 1024;
/// The first byte of a binary chunk.
const ESCAPE: u8 = 0x1b;

#[derive(Default)]
pub(crate) struct Complexity {
    /// The keywords that lengthen a list of jumps, which the compiler walks for each of them.
    branches: usize,
    /// An upper bound on the variables that the compiler visits to resolve all names.
    name_comparisons: usize,
    /// The distinct names and strings, by their place in a hash table.
    buckets: BTreeMap<u32, BTreeSet<Vec<u8>>>,
    /// The strings that the compiler visits to intern all names and strings.
    hash_comparisons: usize,
    /// Lua takes a zero byte for part of a numeral or of `..`, so it would see other tokens.
    has_stray_zero: bool,
}

/// The variables of the functions that enclose a token.
#[derive(Clone, Copy, Default)]
struct Scope {
    /// The variables that the innermost function has declared so far, in any of its blocks.
    locals: usize,
    /// The locals of the outer functions, and the upvalues of all functions.
    others: usize,
}

impl Complexity {
    /// Measures the source up to its first invalid token, at which the compiler stops.
    pub(crate) fn of(source: &[u8], dialect: Dialect) -> Self {
        let mut lexer = Lexer::new(source, "");
        let (mut total, mut scope, mut is_declaring) = (Self::default(), Scope::default(), false);
        // Each block that `end` closes, with the scope to restore if the block is a function.
        let mut blocks = Vec::new();
        while let Ok((token, _)) = lexer.next() {
            match &token {
                _ if dialect == Dialect::Legacy => {}
                Token::Char(ESCAPE) => break,
                Token::Char(0) => total.has_stray_zero = true,
                Token::Name(name) => total.intern(name.as_bytes()),
                Token::Str(text) => total.intern(text),
                _ => {}
            }
            match token {
                Token::Eos => break,
                Token::And | Token::Or | Token::ElseIf | Token::Break => total.branches += 1,
                Token::Name(_) => {
                    total.name_comparisons += scope.locals + scope.others;
                    scope.declare(usize::from(is_declaring));
                }
                // A loop has three hidden variables, and `local function` declares one.
                Token::For => scope.declare(3),
                Token::Local => scope.declare(1),
                Token::Function => {
                    blocks.push(Some(scope));
                    // The hidden variables are `self` and `arg`.
                    scope = Scope { locals: 2, others: scope.others + scope.locals + UPVALUES_MAX };
                }
                Token::Do | Token::If => blocks.push(None),
                Token::End => scope = blocks.pop().flatten().unwrap_or(scope),
                _ => {}
            }
            is_declaring = match token {
                Token::Local | Token::For | Token::Function => true,
                Token::Name(_) | Token::Char(b',' | b'(' | b'.' | b':') => is_declaring,
                _ => false,
            };
        }
        total
    }

    fn intern(&mut self, text: &[u8]) {
        let bucket = self.buckets.entry(lua_hash(text) % BUCKETS).or_default();
        self.hash_comparisons += bucket.len();
        bucket.insert(text.to_vec());
    }

    /// Rejects a source that would take too long to compile.
    pub(crate) fn check(&self) -> LuaResult<()> {
        if self.branches > BRANCHES_MAX {
            return Err(runtime_error(format!(
                "the source uses 'and', 'or', 'elseif' and 'break' more than {BRANCHES_MAX} times"
            )));
        }
        if self.name_comparisons > NAME_COMPARISONS_MAX {
            return Err(runtime_error("the source uses too many names in deeply nested functions"));
        }
        if self.hash_comparisons > HASH_COMPARISONS_MAX {
            return Err(runtime_error(
                "the source has too many similar strings; pass them in ARGV",
            ));
        }
        if self.has_stray_zero {
            return Err(runtime_error("the source has a zero byte outside of a string"));
        }
        Ok(())
    }

    /// Returns the fuel for this work, which is zero for a source that `check` rejects.
    pub(crate) fn cost(&self) -> usize {
        let comparisons = self.name_comparisons + self.hash_comparisons;
        self.check().map_or(0, |()| self.branches.pow(2) / 32 + comparisons / 8)
    }
}

impl Scope {
    fn declare(&mut self, count: usize) {
        self.locals = (self.locals + count).min(LOCALS_MAX);
    }
}
