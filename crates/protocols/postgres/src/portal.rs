//! Statements with bound parameters, and the rows that they have yet to deliver.

use std::collections::VecDeque;
use std::sync::Arc;

use breccia_postgres_dialect::catalog::CursorEntry;
use breccia_postgres_dialect::tree::Output;
use breccia_postgres_dialect::write::Write;
use breccia_postgres_values::{Error, Result, Timestamp, Value};
use breccia_resources::memory::{Reservation, charge_reads_to};
use futures::TryStreamExt;
use parking_lot::Mutex;

use crate::backend::{QueryEvent, Results};
use crate::memory::{self, row_bytes};
use crate::prepared::{Prepared, Script};
use crate::response::Formats;
use crate::socket::Socket;

/// A statement with its parameters. A cursor is a portal that `declare` has created.
pub(crate) struct Portal {
    pub(crate) prepared: Arc<Prepared>,
    pub(crate) parameters: Arc<[Value]>,
    /// `None` if the statement returns no rows.
    pub(crate) columns: Option<Arc<[Output]>>,
    pub(crate) formats: Formats,
    pub(crate) state: PortalState,
    /// Ascends within a connection, so that a rollback can tell which portals it must close.
    pub(crate) number: u64,
    pub(crate) cursor: Option<Arc<Cursor>>,
    pub(crate) _memory: Reservation,
}

pub(crate) enum PortalState {
    Unstarted,
    Open(Rows),
    /// The query was started before its first Execute message, which will report this error.
    Failed(Error),
    /// The statement has failed, or was a command that must not run twice. Such a portal gives an
    /// error, so that a failure never looks like the end of the rows.
    Spent,
}

/// The properties that `declare` gives a portal.
pub(crate) struct Cursor {
    pub(crate) name: String,
    pub(crate) script: Arc<Script>,
    pub(crate) created_at: Timestamp,
    pub(crate) is_holdable: bool,
    pub(crate) is_binary: bool,
}

/// The rest of a result: a batch in memory, and the query that produces further batches.
pub(crate) struct Rows {
    pub(crate) columns: Arc<[Output]>,
    /// The number of rows that have been taken.
    pub(crate) position: u64,
    /// Whether a row after the last one has been requested.
    pub(crate) is_past_end: bool,
    /// The write that has returned the rows, which decides the command tag.
    pub(crate) write: Option<Arc<Write>>,
    batch: VecDeque<Vec<Value>>,
    /// The mutex is never locked. It lets a reference to a portal be held across a wait.
    source: Option<Mutex<Results>>,
    memory: Arc<Reservation>,
}

impl Portal {
    /// Whether the portal has a query over tables that can take its snapshot before it is executed.
    /// One that locks rows or calls volatile functions cannot.
    pub(crate) fn awaits_snapshot(&self) -> bool {
        matches!(self.state, PortalState::Unstarted)
            && self.prepared.command.is_none()
            && self.prepared.write.is_none()
            && self
                .prepared
                .plan
                .as_ref()
                .is_some_and(|plan| !plan.is_local && !plan.analyzed.may_have_effects())
    }

    pub(crate) fn is_holdable(&self) -> bool {
        self.cursor.as_ref().is_some_and(|cursor| cursor.is_holdable)
    }
}

impl Cursor {
    pub(crate) fn entry(&self) -> CursorEntry {
        CursorEntry {
            name: self.name.clone(),
            statement: self.script.excerpt(),
            created_at: self.created_at,
            is_holdable: self.is_holdable,
            is_binary: self.is_binary,
        }
    }
}

impl Rows {
    pub(crate) fn complete(
        columns: Arc<[Output]>,
        rows: Vec<Vec<Value>>,
        memory: Reservation,
    ) -> Self {
        memory.set(rows.iter().map(|row| row_bytes(row)).sum());
        Self {
            columns,
            position: 0,
            is_past_end: false,
            write: None,
            batch: rows.into(),
            source: None,
            memory: Arc::new(memory),
        }
    }

    pub(crate) fn streamed(columns: Arc<[Output]>, source: Results, memory: Reservation) -> Self {
        Self { source: Some(Mutex::new(source)), ..Self::complete(columns, Vec::new(), memory) }
    }

    pub(crate) async fn next(&mut self, socket: &mut Socket) -> Result<Option<Vec<Value>>> {
        if self.batch.is_empty() {
            self.fill(socket).await?;
        }
        let row = self.batch.pop_front();
        match &row {
            Some(row) if row.len() != self.columns.len() => {
                return Err(Error::internal("a row has the wrong number of columns"));
            }
            Some(_) => self.position += 1,
            None => self.is_past_end = true,
        }
        Ok(row)
    }

    /// Waits until a row is available or the query has ended. Warnings about missing rows are sent
    /// regardless of `client_min_messages`.
    pub(crate) async fn fill(&mut self, socket: &mut Socket) -> Result<()> {
        while self.batch.is_empty() {
            self.batch = VecDeque::new();
            self.memory.set(0);
            let Some(source) = self.source.as_mut().map(Mutex::get_mut) else { break };
            match socket.wait(charge_reads_to(Arc::clone(&self.memory), source.try_next())).await? {
                Some(QueryEvent::Rows(rows)) => {
                    let bytes: usize = rows.iter().map(|row| row_bytes(row)).sum();
                    socket
                        .wait(memory::grow(&self.memory, bytes.saturating_sub(self.memory.bytes())))
                        .await?;
                    self.batch = rows.into();
                }
                Some(QueryEvent::Warning(warning)) => socket.responses.warning(&warning)?,
                Some(QueryEvent::Plan(_)) => {
                    return Err(Error::internal("a query has returned a plan"));
                }
                None => self.source = None,
            }
        }
        Ok(())
    }

    pub(crate) async fn push(&mut self, row: Vec<Value>, socket: &mut Socket) -> Result<()> {
        socket.wait(memory::grow(&self.memory, row_bytes(&row))).await?;
        self.batch.push_back(row);
        Ok(())
    }
}
