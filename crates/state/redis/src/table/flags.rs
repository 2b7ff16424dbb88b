//! The flags that classify a command.

/// A set of flags.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Flags(u16);

/// One flag, or several joined by `|`.
type Bits = u16;

/// Writes.
pub(crate) const WRITE: Bits = 1;
/// Reads, and writes nothing.
pub(crate) const READ: Bits = 1 << 1;
/// May take disk space.
pub(crate) const DENY_OOM: Bits = 1 << 2;
/// For operators.
pub(crate) const ADMIN: Bits = 1 << 3;
/// Not for scripts.
pub(crate) const NO_SCRIPT: Bits = 1 << 4;
/// Allowed while data is loading.
pub(crate) const LOADING: Bits = 1 << 5;
/// Allowed on a replica with stale data.
pub(crate) const STALE: Bits = 1 << 6;
/// Runs quickly.
pub(crate) const FAST: Bits = 1 << 7;
/// Allowed before the client has signed in.
pub(crate) const NO_AUTH: Bits = 1 << 8;
/// Allowed while a script is running.
pub(crate) const ALLOW_BUSY: Bits = 1 << 9;
/// The key positions depend on the arguments.
pub(crate) const MOVABLE_KEYS: Bits = 1 << 12;
/// May block the client.
pub(crate) const BLOCKING: Bits = 1 << 13;
/// Sends or receives messages.
pub(crate) const PUBSUB: Bits = 1 << 14;
/// Reveals no stored value, so the permission to write is enough. Not reported as a flag.
pub(crate) const BLIND: Bits = 1 << 15;
/// In the ACL category `keyspace`. Not reported as a flag.
pub(crate) const KEYSPACE: Bits = 1 << 10;
/// In the ACL category `dangerous`, which includes all admin commands. Not reported as a flag.
pub(crate) const DANGEROUS: Bits = 1 << 11;

const NAMES: [(Bits, &str); 13] = [
    (WRITE, "write"),
    (READ, "readonly"),
    (DENY_OOM, "denyoom"),
    (ADMIN, "admin"),
    (PUBSUB, "pubsub"),
    (NO_SCRIPT, "noscript"),
    (BLOCKING, "blocking"),
    (LOADING, "loading"),
    (STALE, "stale"),
    (FAST, "fast"),
    (NO_AUTH, "no_auth"),
    (ALLOW_BUSY, "allow_busy"),
    (MOVABLE_KEYS, "movablekeys"),
];

impl Flags {
    /// A set of these.
    pub(crate) const fn new(bits: Bits) -> Self {
        Self(bits)
    }

    /// Whether the flags are among these.
    pub(crate) const fn has(self, bits: Bits) -> bool {
        self.0 & bits == bits
    }

    /// The names of the flags in Redis.
    pub(crate) fn names(self) -> impl Iterator<Item = &'static str> + Clone {
        NAMES.iter().filter(move |(flag, _)| self.has(*flag)).map(|(_, name)| *name)
    }
}
