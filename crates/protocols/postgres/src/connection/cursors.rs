//! Runs `declare`, `fetch` and `move`. Cursors stream their rows, so they only move forward.

use std::sync::Arc;

use breccia_postgres_dialect::ddl::DdlSyntax;
use breccia_postgres_dialect::statement::{Declare, Direction, Fetch};
use breccia_postgres_values::{Error, Result, SqlState};

use super::Connection;
use super::portals::{Sink, Started, unknown_portal};
use super::transactions::outside_block;
use crate::portal::{Cursor, Portal, PortalState, Rows};
use crate::prepared::check_columns;
use crate::transaction::Block;

/// The rows that a `fetch` or `move` skips, and then takes. `None` takes all.
struct Span {
    skip: u64,
    take: Option<u64>,
}

impl Connection<'_> {
    pub(super) async fn declare(&mut self, declare: &Declare, portal: &Portal) -> Result<()> {
        if !declare.is_holdable && self.transaction().block == Block::Single {
            return Err(outside_block("DECLARE CURSOR"));
        }
        self.make_room_for_portal(&declare.name)?;
        let query = portal.prepared.inner_query()?;
        if declare.is_holdable
            && let Some(statement) = query.plan()?.analyzed.locking()
        {
            return Err(Error::unsupported(format!("a cursor WITH HOLD for {statement}")));
        }
        let mut cursor =
            self.new_portal(&declare.name, query, Arc::clone(&portal.parameters)).await?;
        cursor.cursor = Some(Arc::new(Cursor {
            name: declare.name.clone(),
            script: Arc::clone(&portal.prepared.script),
            created_at: self.statement_time,
            is_holdable: declare.is_holdable,
            is_binary: declare.is_binary,
        }));
        // The rows must be those of the declaration's time and transaction, not the first fetch's.
        if declare.is_holdable || !cursor.prepared.plan()?.is_local {
            let mut rows = self.take_rows(&mut cursor).await?;
            rows.fill(self.socket).await?;
            cursor.state = PortalState::Open(rows);
        }
        self.portals.insert(declare.name.clone(), cursor);
        Ok(())
    }

    /// Fails if a statement drops or truncates a table that a portal reads. As in PostgreSQL, a
    /// cursor that has outlived its transaction does not count.
    pub(super) fn check_not_in_use(&mut self, syntax: &DdlSyntax) -> Result<()> {
        let first = self.transaction().start.portal_number;
        let queries = self.portals.values().filter(|portal| {
            portal.number >= first
                && portal.prepared.command.is_none()
                && !matches!(portal.state, PortalState::Spent)
        });
        let plans = queries.filter_map(|portal| portal.prepared.plan.as_ref());
        let mut tables = plans.flat_map(|plan| &plan.analyzed.tables);
        let Some(table) = tables.find(|table| syntax.discards(&table.name)) else { return Ok(()) };
        let message = format!(
            "cannot {} \"{}\" because it is being used by active queries in this session",
            syntax.tag(),
            table.sql_name().name
        );
        Err(Error::new(SqlState::OBJECT_IN_USE, message))
    }

    pub(super) async fn fetch(
        &mut self,
        fetch: &Fetch,
        portal: &Portal,
        may_suspend: bool,
    ) -> Result<Started> {
        let name = &fetch.cursor;
        let mut cursor = self.portals.remove(name).ok_or_else(|| unknown_portal("cursor", name))?;
        let started = async {
            let mut rows = self.take_rows(&mut cursor).await?;
            let started = self.advance(&mut rows, fetch, portal, may_suspend).await?;
            cursor.state = PortalState::Open(rows);
            Ok(started)
        }
        .await;
        self.portals.insert(name.clone(), cursor);
        started
    }

    async fn advance(
        &mut self,
        rows: &mut Rows,
        fetch: &Fetch,
        portal: &Portal,
        may_suspend: bool,
    ) -> Result<Started> {
        let is_on_row = rows.position > 0 && !rows.is_past_end;
        if fetch.is_move
            && matches!(fetch.direction, Direction::Forward(0) | Direction::Relative(0))
        {
            return Ok(Started::Complete(format!("MOVE {}", u8::from(is_on_row))));
        }
        let Span { skip, take } = span(fetch.direction, rows.position, is_on_row)?;
        self.deliver(rows, Some(skip), Sink::Discard).await?;
        if fetch.is_move {
            let count = self.deliver(rows, take, Sink::Discard).await?;
            return Ok(Started::Complete(format!("MOVE {count}")));
        }
        if may_suspend {
            // The cursor moves at once, however many of these rows the client takes.
            let memory = self.socket.account().reservation();
            let mut fetched = Rows::complete(Arc::clone(&rows.columns), Vec::new(), memory);
            self.deliver(rows, take, Sink::Buffer(&mut fetched)).await?;
            return Ok(Started::Rows(fetched));
        }
        check_columns(portal.columns.as_deref().unwrap_or_default(), &rows.columns)?;
        let count = self.deliver(rows, take, Sink::Client(&portal.formats)).await?;
        Ok(Started::Complete(format!("FETCH {count}")))
    }
}

fn span(direction: Direction, position: u64, is_on_row: bool) -> Result<Span> {
    Ok(match direction {
        Direction::All => Span { skip: 0, take: None },
        Direction::Forward(count @ 1..) => Span { skip: 0, take: Some(count) },
        Direction::Relative(count @ 1..) => Span { skip: count - 1, take: Some(1) },
        Direction::Absolute(row) if row > position => {
            Span { skip: row - position - 1, take: Some(1) }
        }
        Direction::Absolute(0) if position == 0 => Span { skip: 0, take: Some(0) },
        Direction::Forward(0) | Direction::Relative(0) if !is_on_row => {
            Span { skip: 0, take: Some(0) }
        }
        _ => {
            return Err(Error::new(
                SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE,
                "cursor can only scan forward",
            ));
        }
    })
}
