//! Imports a part of a collection without replacing the value that its key has.

use std::time::Duration;

use breccia_types::Timestamp;
use breccia_types::redis::{CommandList, Database};

use super::{Part, store};
use crate::arguments::Arguments;
use crate::batch;
use crate::encoder::Encoder;
use crate::number::integer;
use crate::rows::{Entry, Outcome, Rows, Value};

/// What happened to a part. The numbers are the replies of the command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PartOutcome {
    /// The key was absent, and the part is a whole collection or has expired.
    Written = 0,
    /// The key exists, and the part is a whole collection.
    Skipped = 1,
    /// The key was absent, and the part has started a collection.
    Started = 2,
    /// The part was added to the collection that another part had started.
    Continued = 3,
    /// The key has another value than the collection to which the part belongs.
    Occupied = 4,
}

impl PartOutcome {
    /// Decodes the reply to [`import_if_absent_command`].
    #[must_use]
    pub fn of(reply: i64) -> Option<Self> {
        let all = [Self::Written, Self::Skipped, Self::Started, Self::Continued, Self::Occupied];
        all.into_iter().find(|outcome| *outcome as i64 == reply)
    }
}

/// Creates the command that stores a part if its key is absent, or holds the unchanged collection
/// that such a command has started with the same version.
#[must_use]
pub fn import_if_absent_command(
    database: Database,
    key: &[u8],
    part: &[u8],
    version: Timestamp,
    expires_at: Option<Timestamp>,
) -> CommandList {
    // The collection that was exported may still have the version as its revision. Another
    // revision keeps it from being taken for an import in progress.
    let revision = version.saturating_sub(Duration::from_micros(1)).as_micros().to_string();
    let expiry = expires_at.map(|at| at.as_micros().to_string()).unwrap_or_default();
    let words = [b"import-absent", key, part, revision.as_bytes(), expiry.as_bytes()];
    batch::internal(database, key, &words)
}

/// `import-absent key part revision expiry`, with times in microseconds. The expiry may be empty.
pub(super) fn import_if_absent(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Outcome {
    let time = |text| integer(text).map(Timestamp::from_micros);
    let key = arguments.bytes(1);
    let revision = time(arguments.get(3))?;
    let expires_at = Some(arguments.get(4)).filter(|at| !at.is_empty()).map(time).transpose()?;
    rows.charge(arguments.get(2).len())?;
    let part = Part::parse(arguments.get(2), rows.scope.level)?;
    let outcome = match rows.entry(&key)? {
        None => {
            store(rows, &key, &part, revision, expires_at)?;
            if part.is_whole || rows.entry(&key)?.is_none() {
                PartOutcome::Written
            } else {
                PartOutcome::Started
            }
        }
        Some(_) if part.is_whole => PartOutcome::Skipped,
        Some(Entry { value: Value::Collection(head), expires_at: current_expiry })
            if head.kind == part.kind && head.revision == revision =>
        {
            store(rows, &key, &part, revision, current_expiry)?;
            PartOutcome::Continued
        }
        Some(_) => PartOutcome::Occupied,
    };
    reply.integer(outcome as i64);
    Ok(())
}
