//! Runs a write that concerns foreign keys and has no transaction.

use std::collections::BTreeSet;
use std::sync::Arc;

use breccia_node::TableStep;
use breccia_postgres_dialect::write::{Conflict, Operation, Outcome};
use breccia_postgres_values::{Result, SqlState, Value};
use breccia_types::edit::{Action, Edit, Guard};
use breccia_types::transaction::Step;

use super::{Concluded, Execution};
use crate::references::Link;
use crate::transaction::is_outgrown;
use crate::{Request, Transaction};

/// The most rows whose parents the commit of an insert checks by itself.
const GUARDED_ROWS_MAX: usize = 1_024;

impl Execution<'_> {
    pub(super) async fn write_linked(&self) -> Result<Outcome> {
        let mut planned = None;
        match self.insert_guarded(&mut planned).await {
            Ok(Some(outcome)) => return Ok(outcome),
            Ok(None) => {}
            Err(error) if is_outgrown(&error) => planned = None,
            Err(error) => return Err(error),
        }
        let own = self.begin();
        let outcome = match self.write_checked(&own, planned).await {
            Ok(outcome) => Ok(outcome),
            Err(error) => {
                own.locks.release_all(false).done().await;
                return self.confirm(error).await;
            }
        };
        match self.statements.conclude(&own, outcome, self.request).await? {
            Concluded::Own(outcome) => Ok(outcome),
            Concluded::Earlier(edited) => self.outcome(edited, None).await,
        }
    }

    /// Uses the edits that are planned already, so that their identities are not lost.
    async fn write_checked(
        &self,
        own: &Arc<Transaction>,
        planned: Option<Vec<Edit>>,
    ) -> Result<Outcome> {
        let request = Request { transaction: Some(own), id: None, pass: None, ..self.request };
        if let Some(edits) = planned {
            let mut list = self.empty_list();
            list.add(self.write, edits).await?;
            let table = Arc::clone(&self.table);
            let execution = Execution { request, table, drawn: self.drawn.clone(), ..*self };
            if let Some(outcome) = execution.buffer(list, own, &mut false).await? {
                return self.statements.settle(own, request).await.map(|()| outcome);
            }
        }
        self.statements.run_write(self.write, request).await
    }

    /// Inserts rows by one commit, which also requires that their parents exist. Returns `None` if
    /// one does not, if a row is locked, or if the statement needs more than that.
    async fn insert_guarded(&self, planned: &mut Option<Vec<Edit>>) -> Result<Option<Outcome>> {
        let Operation::Insert(insert) = &self.write.operation else { return Ok(None) };
        if !self.write.is_by_key()
            || matches!(insert.conflict, Conflict::Update(_))
            || insert.rows.len() > GUARDED_ROWS_MAX
        {
            return Ok(None);
        }
        let mut links = Vec::new();
        for key in &insert.layout.schema.foreign_keys {
            match Link::find(&self.statements.node, key.id, self.table.id, self.request).await? {
                Some(link) if link.parent.key_codec().is_some() && !key.matches_fully => {
                    links.push(link)
                }
                _ => return Ok(None),
            }
        }
        let mut list = match self.plan().await {
            Ok(list) => list,
            Err(error) if error.state() == SqlState::UNIQUE_VIOLATION => return Ok(None),
            Err(error) => return self.confirm(error).await.map(Some),
        };
        *planned = Some(list.edits.clone());
        let Some(mut guards) = self.guards(&links, &list.edits)? else { return Ok(None) };
        let mut steps = list.take_steps(&self.table);
        steps.append(&mut guards);
        self.commit(list, steps, self.statements.node.transactions().impatient()).await
    }

    /// Returns `None` if a parent cannot exist, or is among the new rows.
    fn guards(&self, links: &[Link], edits: &[Edit]) -> Result<Option<Vec<TableStep>>> {
        let context = self.request.host.scope().context;
        let mut decoder = self.decoder();
        let rows = edits.iter().map(|edit| decoder.row(&edit.key, &edit.row));
        let rows: Vec<_> = rows.collect::<Result<_>>()?;
        let mut seen = BTreeSet::new();
        let mut guards = Vec::new();
        for link in links {
            let Link { child, parent, .. } = link;
            let Some(codec) = parent.key_codec() else { return Ok(None) };
            let revision = Some(parent.schema.revision);
            let action = Arc::new(Action { revision, ..Action::default() });
            for row in &rows {
                let values = child.values_of(row);
                if values.iter().any(Value::is_null) {
                    continue;
                }
                let key =
                    parent.adopt(&values, child, context).and_then(|it| parent.key_of(&codec, &it));
                let is_new = |key: &bytes::Bytes| {
                    link.is_reflexive() && edits.iter().any(|it| it.key == *key)
                };
                let Some(key) = key.filter(|key| !is_new(key)) else { return Ok(None) };
                if seen.insert((parent.table.id, key.clone())) {
                    let edit = Edit::new(parent.table.to_ref(), key, Arc::clone(&action));
                    let step = Step::Edit(Edit { guard: Guard::Exists, ..edit });
                    guards.push(TableStep { table: Arc::clone(&parent.table), step });
                }
            }
        }
        Ok(Some(guards))
    }
}
