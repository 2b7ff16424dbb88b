//! Creates and runs portals, and delivers their rows.

use std::sync::Arc;

use breccia_postgres_dialect::statement::Command;
use breccia_postgres_dialect::tree::Output;
use breccia_postgres_values::{Error, Modifier, Result, SqlState, Type, Value};
use pgwire::messages::data::MESSAGE_TYPE_BYTE_DATA_ROW as DATA_ROW;

use super::Connection;
use crate::copy::CopyWriter;
use crate::limits::PORTALS_MAX;
use crate::memory::{retained, row_bytes};
use crate::portal::{Portal, PortalState, Rows};
use crate::prepared::{Prepared, check_columns};
use crate::response::{Formats, RowEncoder, convert, is_slow_to_encode};
use crate::settings::Settings;

/// Other tasks get a turn after this many rows at the latest.
const ROWS_PER_TURN: u64 = 4_096;

/// The end of one execution of a portal.
pub(super) enum Outcome {
    /// The statement has ended with this command tag.
    Complete(String),
    /// The row limit was reached.
    Suspended,
    Empty,
}

/// The result of starting a command.
pub(super) enum Started {
    Rows(Rows),
    /// The command has ended with this tag.
    Complete(String),
}

/// The destination of rows.
pub(super) enum Sink<'a, 'b> {
    Client(&'a Formats),
    Copy(&'a mut CopyWriter<'b>),
    Buffer(&'a mut Rows),
    Discard,
}

impl Connection<'_> {
    pub(super) fn make_room_for_portal(&mut self, name: &str) -> Result<()> {
        if name.is_empty() {
            self.portals.remove(name);
        } else if self.portals.contains_key(name) {
            return Err(Error::new(
                SqlState::DUPLICATE_CURSOR,
                format!("cursor \"{name}\" already exists"),
            ));
        } else if self.portals.len() >= PORTALS_MAX {
            let message = format!("a connection may have {PORTALS_MAX} open portals and cursors");
            return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message));
        }
        Ok(())
    }

    pub(super) async fn new_portal(
        &mut self,
        name: &str,
        prepared: Arc<Prepared>,
        parameters: Arc<[Value]>,
    ) -> Result<Box<Portal>> {
        let parameters = prepared.with_literals(parameters);
        let plan_bytes = if name.is_empty() { 0 } else { prepared.shared_bytes };
        let bytes = size_of::<Portal>() + name.len() + row_bytes(&parameters) + plan_bytes;
        let memory = self.socket.reserve_for(name, bytes).await?;
        let number = self.next_portal_number;
        self.next_portal_number += 1;
        Ok(Box::new(Portal {
            columns: self.columns_of(&prepared)?,
            prepared,
            parameters,
            formats: Formats::default(),
            state: PortalState::Unstarted,
            number,
            cursor: None,
            _memory: memory,
        }))
    }

    /// Returns the columns of a statement's result, or `None` if it returns no rows.
    pub(super) fn columns_of(&self, prepared: &Prepared) -> Result<Option<Arc<[Output]>>> {
        Ok(match &prepared.command {
            None | Some(Command::Define(_)) => prepared.columns(),
            Some(Command::Execute { name, .. }) => {
                self.statement(name).ok().and_then(|query| query.columns())
            }
            Some(Command::Fetch(fetch)) if !fetch.is_move => {
                self.portals.get(&fetch.cursor).and_then(|cursor| cursor.columns.clone())
            }
            Some(Command::Explain(options)) => Some([options.column()].into()),
            Some(Command::Show(None)) => Some(text_columns(&["name", "setting", "description"])),
            Some(Command::Show(Some(name))) => {
                self.settings.show(name)?;
                Some(text_columns(&[Settings::canonical_name(name)]))
            }
            Some(_) => None,
        })
    }

    /// Starts the queries of bound portals, except the one that is about to run. This precedes
    /// anything by which a client could tell that their snapshots are later than their Bind messages.
    pub(super) async fn start_bound_portals(&mut self, except: Option<&str>) -> Result<()> {
        let bound = self.portals.iter().filter(|(_, portal)| portal.awaits_snapshot());
        let names = bound.map(|(name, _)| name).filter(|name| except != Some(name.as_str()));
        let due = Vec::from_iter(names.cloned());
        if due.is_empty() || self.check_not_failed(None).is_err() {
            return Ok(());
        }
        self.start_work()?;
        self.transaction().is_at_last_statement = false;
        for name in due {
            let Some(mut portal) = self.portals.remove(&name) else { continue };
            let starting = async {
                let mut rows = self.take_rows(&mut portal).await?;
                rows.fill(self.socket).await.map(|()| rows)
            };
            let started = Box::pin(starting).await;
            portal.state = started.map_or_else(PortalState::Failed, PortalState::Open);
            self.portals.insert(name, portal);
        }
        Ok(())
    }

    /// Starts or continues a portal, and sends at most `limit` rows.
    pub(super) async fn run_portal(
        &mut self,
        portal: &mut Portal,
        limit: Option<u64>,
    ) -> Result<Outcome> {
        if portal.prepared.is_empty() {
            return Ok(Outcome::Empty);
        }
        self.check_not_failed(portal.prepared.command.as_ref())?;
        let started = match (&portal.prepared.command, &portal.state) {
            (Some(command), PortalState::Unstarted) => {
                portal.state = PortalState::Spent;
                let started =
                    Box::pin(self.start_command(command, portal, limit.is_some())).await?;
                if let Started::Rows(rows) = &started {
                    check_columns(portal.columns.as_deref().unwrap_or_default(), &rows.columns)?;
                }
                started
            }
            (None, PortalState::Unstarted) if portal.prepared.write.is_some() => {
                portal.state = PortalState::Spent;
                Box::pin(self.start_write(&portal.prepared, &portal.parameters)).await?
            }
            _ => Started::Rows(self.take_rows(portal).await?),
        };
        let mut rows = match started {
            Started::Complete(tag) => return Ok(Outcome::Complete(tag)),
            Started::Rows(rows) => rows,
        };
        let count = self.deliver(&mut rows, limit, Sink::Client(&portal.formats)).await?;
        let write = rows.write.clone();
        portal.state = PortalState::Open(rows);
        if limit == Some(count) {
            return Ok(Outcome::Suspended);
        }
        Ok(Outcome::Complete(match portal.prepared.command {
            Some(Command::Show(_)) => "SHOW".to_owned(),
            Some(Command::Explain { .. }) => "EXPLAIN".to_owned(),
            Some(Command::Fetch(_)) => format!("FETCH {count}"),
            _ => write.map_or_else(|| format!("SELECT {count}"), |write| write.tag(count)),
        }))
    }

    /// Takes a portal's rows, and starts its query if necessary. The portal is spent unless the
    /// caller puts the rows back.
    pub(super) async fn take_rows(&mut self, portal: &mut Portal) -> Result<Rows> {
        match std::mem::replace(&mut portal.state, PortalState::Spent) {
            // Reading the catalog checks that the user's credentials are still valid.
            PortalState::Open(rows) => self.catalog().await.map(|_| rows),
            PortalState::Failed(error) => Err(error),
            PortalState::Unstarted
                if portal.prepared.command.is_none() && portal.prepared.plan.is_some() =>
            {
                self.start_query(portal.prepared.plan()?, &portal.parameters).await
            }
            _ => Err(Error::new(
                SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE,
                "the portal cannot be run",
            )),
        }
    }

    /// Passes at most `limit` rows to `sink`, and returns their number.
    pub(super) async fn deliver(
        &mut self,
        rows: &mut Rows,
        limit: Option<u64>,
        mut sink: Sink<'_, '_>,
    ) -> Result<u64> {
        let columns = Arc::clone(&rows.columns);
        let mut encoder = RowEncoder::new(&columns, self.context());
        let mut count = 0;
        while limit != Some(count)
            && let Some(mut row) = rows.next(self.socket).await?
        {
            encoder.is_converted = false;
            if let Some(formats) = sink.formats()
                && is_slow_to_encode(&row)
            {
                row =
                    Box::pin(self.convert_row(row, Arc::clone(&columns), formats.clone())).await?;
                encoder.is_converted = true;
            }
            let responses = &mut self.socket.responses;
            match &mut sink {
                Sink::Client(formats) => {
                    responses.push_with(DATA_ROW, |output| encoder.write(&row, formats, output))?
                }
                Sink::Copy(writer) => writer.write(&row, &mut encoder, responses)?,
                Sink::Buffer(buffer) => buffer.push(row, self.socket).await?,
                Sink::Discard => {}
            }
            count += 1;
            if self.socket.is_full() || count.is_multiple_of(ROWS_PER_TURN) {
                self.socket.flush().await?;
                tokio::task::yield_now().await;
                self.socket.interrupts.check()?;
            }
        }
        Ok(count)
    }

    async fn convert_row(
        &mut self,
        row: Vec<Value>,
        columns: Arc<[Output]>,
        formats: Formats,
    ) -> Result<Vec<Value>> {
        self.compute(false, move |scope, _| {
            let values =
                row.iter().zip(columns.iter()).enumerate().map(|(index, (value, column))| {
                    convert(value, column.ty, formats.is_binary(index), scope.context)
                });
            values.map(retained).collect()
        })
        .await
    }
}

impl Sink<'_, '_> {
    /// Returns `None` if the rows are not encoded.
    fn formats(&self) -> Option<&Formats> {
        match self {
            Self::Client(formats) => Some(formats),
            Self::Copy(writer) => Some(&writer.formats),
            Self::Buffer(_) | Self::Discard => None,
        }
    }
}

fn text_columns(names: &[&str]) -> Arc<[Output]> {
    let column = |&name: &&str| Output {
        name: name.to_owned(),
        ty: Type::TEXT,
        modifier: Modifier::NONE,
        origin: None,
    };
    names.iter().map(column).collect()
}

/// `noun` is the client's word: SQL has cursors, and the protocol has portals.
pub(super) fn unknown_portal(noun: &str, name: &str) -> Error {
    Error::new(SqlState::INVALID_CURSOR_NAME, format!("{noun} \"{name}\" does not exist"))
}
