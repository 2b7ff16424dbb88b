//! Plans the edits of a `merge`.

use std::collections::HashSet;

use breccia_postgres_dialect::write::Merge;
use breccia_postgres_values::{Error, Result, SqlState, Value};
use breccia_types::kv::Row;
use futures::TryStreamExt;

use super::edits::EditList;
use super::guarded::{Guarded, Match};
use super::{Execution, bytes_of};

impl Execution<'_> {
    pub(super) async fn plan_merge(&self, merge: &Merge) -> Result<EditList> {
        let needs_stored_rows = merge.moves_rows()
            || self.write.table.schema.as_ref().is_some_and(|it| !it.rewrites().is_empty());
        let mut guarded = Guarded::start(self).await?;
        let mut decoder = self.decoder();
        let mut seen = HashSet::new();
        let mut batches = self.matches(&merge.query).await?;
        while let Some(rows) = batches.try_next().await? {
            let mut matches = Vec::with_capacity(rows.len());
            for row in rows {
                if row.first().is_none_or(Value::is_null) {
                    matches.push(Match::unpaired(row));
                    continue;
                }
                let key = bytes_of(row.first())?;
                if !seen.insert(key.clone()) {
                    return Err(merged_twice());
                }
                let value = decoder.stored_form(bytes_of(row.get(1))?);
                matches.push(Match::of(Row { key, value, expires_at: None, version: None }, row));
            }
            if needs_stored_rows {
                self.substitute_stored(&mut matches).await?;
            }
            if let Some(chunk) = self.chunk {
                matches = self.screen_matches(chunk, matches).await?;
            }
            guarded.add(matches).await?;
        }
        Ok(guarded.finish())
    }
}

pub(super) fn merged_twice() -> Error {
    Error::new(SqlState::CARDINALITY_VIOLATION, "MERGE command cannot affect row a second time")
        .with_hint("Ensure that not more than one source row matches any one target row.")
}
