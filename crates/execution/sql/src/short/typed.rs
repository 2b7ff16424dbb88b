//! The part of a short statement that depends on the schema of a typed table.

use std::collections::BTreeSet;
use std::sync::Arc;

use breccia_node::{Consistency, Node};
use breccia_schema::Schema;
use breccia_shard::typed::RowCodec;
use breccia_types::json::{Malformed, Scanner};
use breccia_types::kv::Row;

use crate::relation::Source;
use crate::typed::{PrimaryKey, needs_rewrite};

/// A schema, prepared for the columns of one statement.
#[derive(Debug)]
pub(super) struct TypedInputs {
    pub(super) schema: Arc<Schema>,
    pub(super) key: Option<PrimaryKey>,
    /// Set if the rewrite in progress affects the statement.
    pub(super) rewriter: Option<RowCodec>,
    /// The names of the members that the statement reads.
    members: BTreeSet<String>,
}

impl TypedInputs {
    pub(super) fn new(schema: Arc<Schema>, sources: &[&Source]) -> Self {
        let members = sources.iter().filter(|source| matches!(source, Source::Member(_)));
        let is_rewritten = needs_rewrite(&schema, sources.iter().copied());
        Self {
            key: PrimaryKey::of(&schema),
            rewriter: is_rewritten.then(|| RowCodec::new(Arc::clone(&schema))),
            members: members.map(|source| source.name().to_owned()).collect(),
            schema,
        }
    }

    /// Brings the rows of a get into the schema's form. The caller must then check that the node
    /// still has this schema.
    ///
    /// A get does not report its shard's schema. An absent member is either null, or a sign that the
    /// shard has renamed or dropped the column, so the node then catches up with the meta shard.
    pub(super) async fn prepare(&self, node: &Node, rows: &mut [Option<Row>]) -> Option<()> {
        if rows.iter().flatten().any(|row| self.has_all_members(&row.value) != Ok(true)) {
            // A replica can also be behind the node.
            if matches!(node.consistency(), Consistency::Stale { .. }) {
                return None;
            }
            node.catalog().refresh_tables().await.ok()?;
        }
        if let Some(mut rewriter) = self.rewriter.clone() {
            for row in rows.iter_mut().flatten() {
                if let Some(value) = rewriter.rewrite(&row.key, &row.value).ok()? {
                    row.value = value.into();
                }
            }
        }
        Some(())
    }

    fn has_all_members(&self, row: &[u8]) -> Result<bool, Malformed> {
        let mut json = Scanner::new(row)?;
        let mut rest = json.open_object()?;
        let mut missing = self.members.len();
        while missing > 0
            && let Some(name) = json.next_name(&mut rest)?
        {
            missing -= usize::from(self.members.contains(&*name.unescaped()?));
            json.skip()?;
        }
        Ok(missing == 0)
    }
}
