//! The limits of a script.

/// Size of a script's source, or of a chunk passed to `loadstring`.
pub const SOURCE_BYTES_MAX: usize = 256 << 10;

/// Uses of `and`, `or`, `elseif` and `break` in a script, or in a chunk passed to `loadstring`.
pub(crate) const BRANCHES_MAX: usize = 4096;

/// Estimated comparisons with variables in scope that resolving the names of one source takes. A
/// source that defines no function cannot reach this limit.
pub(crate) const NAME_COMPARISONS_MAX: usize = 32_000_000;

/// Estimated comparisons among names and strings with similar hashes that one source takes.
pub(crate) const HASH_COMPARISONS_MAX: usize = 16_000_000;

/// Size of the bytecode of one source, in which each function repeats the names that it captures.
pub(crate) const BYTECODE_BYTES_MAX: usize = 8 << 20;

/// Size of a script's live values by the interpreter's estimate, and size of its reply.
pub const MEMORY_BYTES_MAX: usize = 64 << 20;

/// Fuel for about one second of work in a release build. A VM instruction costs one unit.
pub const FUEL_MAX: u64 = 20_000_000;

/// Estimated size of all compiled scripts in the cache.
pub(crate) const CACHE_BYTES_MAX: usize = 32 << 20;

/// Stack size of the legacy compiler's thread. That compiler recurses once for each operator in a
/// chain such as `a+a+a`. The operating system commits only the pages that the thread touches.
pub(crate) const COMPILER_STACK_BYTES: usize = 512 << 20;

/// Values that one call of `unpack`, `string.byte` or a decoder returns.
pub(crate) const RESULTS_MAX: usize = 8000;

/// Nesting of calls that use the native stack: `pcall`, metamethods, iterators and callbacks.
pub(crate) const NATIVE_DEPTH_MAX: u16 = 128;

/// Nesting of a reply, from a command or from the script.
pub(crate) const REPLY_DEPTH_MAX: usize = 256;

/// Nesting of JSON, and of MessagePack that is being decoded.
pub(crate) const DOCUMENT_DEPTH_MAX: usize = 256;

/// Nesting at which `cmsgpack.pack` writes nil in place of a table.
pub(crate) const PACK_DEPTH_MAX: usize = 16;

/// Recursion of the pattern matcher, which takes a level for each repetition and parenthesis.
pub(crate) const PATTERN_DEPTH_MAX: usize = 200;

/// Captures in a pattern.
pub(crate) const CAPTURES_MAX: usize = 32;

/// Size of the name of a chunk passed to `loadstring`; the rest is dropped.
pub(crate) const CHUNK_NAME_BYTES_MAX: usize = 80;
