//! Handles the messages of the simple and the extended protocol.

use std::sync::Arc;

use breccia_postgres_dialect::statement::Command;
use breccia_postgres_values::{Error, Result, SqlState, Timestamp, Type, Value};
use bytes::Bytes;
use pgwire::messages::data::{NoData, ParameterDescription};
use pgwire::messages::extendedquery::{
    BindComplete, CloseComplete, ParseComplete, PortalSuspended,
};
use pgwire::messages::response::{CommandComplete, EmptyQueryResponse};

use super::Connection;
use super::portals::{Outcome, unknown_portal};
use crate::memory::retained;
use crate::parameters;
use crate::prepared::{LIGHT_VALUES_BYTES_MAX, Prepared, Script, can_expand};
use crate::request::{Bind, Frame, Parse, Request, Target, violation};
use crate::response::Formats;
use crate::transaction::{Block, Transaction};

/// All built-in types have lower OIDs.
const FIRST_USER_OID: u32 = 16_384;

/// Converts a parameter of a type, which is binary or text.
type Decode<'a> = dyn Fn(&[u8], Type, bool) -> Result<Value> + 'a;

impl Connection<'_> {
    pub(super) async fn handle(&mut self, frame: Frame) -> Result<()> {
        let request = frame.into_request()?;
        if !matches!(
            request,
            Request::Sync | Request::Flush | Request::Close(_) | Request::CopyInput
        ) {
            if self.busy_since.is_none() {
                self.statement_time = Timestamp::now();
            }
            self.start_work()?;
        }
        match request {
            Request::Query(text) => self.on_query(text).await,
            Request::Parse(message) => self.on_parse(message).await,
            Request::Bind(message) => self.on_bind(message).await,
            Request::Describe(target) => self.on_describe(target).await,
            Request::Execute { portal, rows_max } => self.on_execute(portal, rows_max).await,
            Request::Close(target) => {
                match target {
                    Target::Statement(name) => self.remove_statement(&name),
                    Target::Portal(name) => drop(self.portals.remove(&name)),
                }
                self.socket.responses.push(&CloseComplete::new())
            }
            Request::Flush => {
                self.start_bound_portals(None).await?;
                self.socket.flush().await
            }
            Request::Sync if self.transaction.as_ref().is_some_and(Transaction::is_explicit) => {
                self.start_bound_portals(None).await
            }
            Request::Sync => self.commit_implicit().await,
            Request::CopyInput => Ok(()),
        }
    }

    async fn on_query(&mut self, text: String) -> Result<()> {
        self.publish_statement(&text);
        self.remove_statement("");
        self.portals.remove("");
        self.start_bound_portals(None).await?;
        let script = self.script(text).await?;
        if let Some(prepared) = self.prepare_shared(&script, &[]).await? {
            return self.run_statement(prepared, true).await;
        }
        Box::pin(self.run_script(script)).await
    }

    async fn run_script(&mut self, script: Arc<Script>) -> Result<()> {
        let mut parsed = self.parse(&script, None).await?;
        if parsed.is_over() {
            self.commit_implicit().await?;
            return self.conclude(Outcome::Empty, &Prepared::empty(&script, 0));
        }
        for index in 0.. {
            if let Some(rest) = parsed.rest.filter(|_| parsed.statements.len() == 0) {
                parsed = self.parse(&script, Some(rest)).await?;
            }
            let Some(statement) = parsed.statements.next() else { break };
            if index > 0 || !parsed.is_over() {
                self.start_work()?;
                self.enter_implicit_block();
                self.publish_settings();
            }
            let prepared =
                Box::pin(self.prepare(&script, index, Some(statement), Vec::new())).await?;
            // Only a command keeps its syntax tree.
            if parsed.statements.len() == 0 && prepared.command.is_none() {
                parsed.memory = None;
            }
            self.run_statement(prepared, parsed.is_over()).await?;
            if self.socket.is_full() {
                self.socket.flush().await?;
            }
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }

    async fn run_statement(&mut self, prepared: Arc<Prepared>, is_last: bool) -> Result<()> {
        self.transaction().is_at_last_statement = is_last;
        let outcome = self.run_simple(Arc::clone(&prepared)).await?;
        // The last statement must not be reported as complete before its commit.
        if is_last {
            self.commit_implicit().await?;
        }
        self.conclude(outcome, &prepared)
    }

    async fn run_simple(&mut self, prepared: Arc<Prepared>) -> Result<Outcome> {
        if let count @ 1.. = prepared.parameter_types.len() {
            return Err(Error::new(
                SqlState::UNDEFINED_PARAMETER,
                format!("there is no parameter ${count}"),
            ));
        }
        let mut portal = self.new_portal("", prepared, Arc::default()).await?;
        if let Some(Command::Fetch(fetch)) = &portal.prepared.command
            && let Some(cursor) =
                self.portals.get(&fetch.cursor).and_then(|portal| portal.cursor.as_ref())
        {
            portal.formats = Formats::uniform(cursor.is_binary);
        }
        if let Some(columns) = &portal.columns {
            self.socket.responses.row_description(columns, &portal.formats)?;
        }
        self.run_portal(&mut portal, None).await
    }

    async fn on_parse(&mut self, message: Parse) -> Result<()> {
        self.publish_statement(&message.text);
        let name = message.name;
        if name.is_empty() {
            self.remove_statement("");
        }
        let script = self.script(message.text).await?;
        let names_enum = message.type_oids.iter().any(|oid| *oid >= FIRST_USER_OID);
        let catalog = if names_enum { Some(self.catalog().await?) } else { None };
        let declared = |oid| parameters::declared_type(oid, catalog.as_deref());
        let types: Result<Vec<_>> = message.type_oids.into_iter().map(declared).collect();
        let shared = match &types {
            Ok(types) => self.prepare_shared(&script, types).await?,
            Err(_) => None,
        };
        let prepared = match shared {
            Some(prepared) => prepared,
            None => Box::pin(self.prepare_alone(&script, types)).await?,
        };
        // A statement that cannot be described, such as `show` of an unknown name, fails now.
        self.columns_of(&prepared)?;
        self.add_statement(name, prepared, false).await?;
        self.socket.responses.push(&ParseComplete::new())
    }

    /// An error in `types` is reported only after the text has been parsed.
    async fn prepare_alone(
        &mut self,
        script: &Arc<Script>,
        types: Result<Vec<Option<Type>>>,
    ) -> Result<Arc<Prepared>> {
        let mut parsed = self.parse(script, None).await?;
        let statement = parsed.statements.next();
        if !parsed.is_over() {
            return Err(Error::new(
                SqlState::SYNTAX_ERROR,
                "cannot insert multiple commands into a prepared statement",
            ));
        }
        self.prepare(script, 0, statement, types?).await
    }

    async fn on_bind(&mut self, message: Bind) -> Result<()> {
        let statement_name = message.statement;
        let prepared = Arc::clone(self.statement(&statement_name)?);
        self.publish_statement(&prepared.script.text);
        let count = message.parameters.len();
        if count != prepared.parameter_types.len() {
            return Err(violation(format!(
                "bind message supplies {count} parameters, but prepared statement \
                 \"{statement_name}\" requires {}",
                prepared.parameter_types.len()
            )));
        }
        let formats = Formats::new(message.parameter_formats, count)?;
        self.check_not_failed(prepared.command.as_ref())?;
        let name = message.portal;
        self.make_room_for_portal(&name)?;
        let prepared = self.revalidate(&statement_name, prepared).await?;
        let values =
            self.decode_parameters(Arc::clone(&prepared), message.parameters, formats).await?;
        let mut portal = self.new_portal(&name, prepared, values).await?;
        if let Some(columns) = &portal.columns {
            portal.formats = Formats::new(message.result_formats, columns.len())?;
        }
        self.portals.insert(name, portal);
        self.socket.responses.push(&BindComplete::new())
    }

    async fn decode_parameters(
        &mut self,
        prepared: Arc<Prepared>,
        encoded: Vec<Option<Bytes>>,
        formats: Formats,
    ) -> Result<Arc<[Value]>> {
        if encoded.is_empty() {
            return Ok(Arc::default());
        }
        let bytes: usize = encoded.iter().flatten().map(Bytes::len).sum();
        let is_light = bytes <= LIGHT_VALUES_BYTES_MAX
            && !prepared.parameter_types.iter().copied().any(can_expand);
        let needs_catalog =
            prepared.parameter_types.iter().any(|ty| Type::of(ty.scalar).is_object());
        let decode_all = move |decode: &Decode<'_>| -> Result<Arc<[Value]>> {
            let typed = encoded.iter().zip(&prepared.parameter_types).enumerate();
            let values = typed.map(|(index, (bytes, &ty))| match bytes {
                Some(bytes) => decode(bytes, ty, formats.is_binary(index)),
                None => Ok(Value::Null),
            });
            values.collect()
        };
        if is_light && !needs_catalog {
            let context = self.context();
            return decode_all(&|bytes, ty, is_binary| {
                parameters::parse(bytes, ty, is_binary, &context)
            });
        }
        self.compute(is_light, move |scope, budget| {
            budget.charge(bytes)?;
            decode_all(&|bytes, ty, is_binary| {
                retained(parameters::decode(bytes, ty, is_binary, scope))
            })
        })
        .await
    }

    async fn on_describe(&mut self, target: Target) -> Result<()> {
        let text = Formats::default();
        let (columns, formats) = match target {
            Target::Statement(name) => {
                let prepared = Arc::clone(self.statement(&name)?);
                if self.columns_of(&prepared)?.is_some() {
                    self.check_not_failed(None)?;
                }
                let oids = prepared.parameter_types.iter().map(|ty| ty.oid()).collect();
                self.socket.responses.push(&ParameterDescription::new(oids))?;
                let prepared = self.revalidate(&name, prepared).await?;
                (self.columns_of(&prepared)?, &text)
            }
            Target::Portal(name) => {
                let portal =
                    self.portals.get(&name).ok_or_else(|| unknown_portal("portal", &name))?;
                if portal.columns.is_some() {
                    self.check_not_failed(None)?;
                }
                (portal.columns.clone(), &portal.formats)
            }
        };
        match columns {
            Some(columns) => self.socket.responses.row_description(&columns, formats),
            None => self.socket.responses.push(&NoData::new()),
        }
    }

    async fn on_execute(&mut self, name: String, rows_max: i32) -> Result<()> {
        self.start_bound_portals(Some(&name)).await?;
        let mut portal =
            self.portals.remove(&name).ok_or_else(|| unknown_portal("portal", &name))?;
        self.publish_statement(&portal.prepared.script.text);
        let limit = u64::try_from(rows_max).ok().filter(|&limit| limit > 0);
        let may_write = portal.prepared.write.is_some()
            || matches!(portal.prepared.command, Some(Command::Define(_)));
        if may_write && !self.socket.has_input() && self.transaction().block == Block::Single {
            Box::pin(self.socket.look_ahead()).await?;
        }
        // A `copy` ignores any Sync before the end of its data.
        let is_copy = matches!(portal.prepared.command, Some(Command::CopyFrom(_)));
        self.transaction().is_at_last_statement = !is_copy && self.socket.is_sync_next();
        let mut outcome = self.run_portal(&mut portal, limit).await;
        if is_copy && outcome.is_ok() {
            outcome = Box::pin(self.commit_before_sync()).await.and(outcome);
        }
        let prepared = Arc::clone(&portal.prepared);
        // A portal that has ended its transaction ends with it.
        if self.transaction.is_some() {
            self.portals.entry(name).or_insert(portal);
            self.enter_implicit_block();
        }
        self.conclude(outcome?, &prepared)
    }

    /// Commits if a Sync follows. Some drivers take the end of a `copy` for that of its commit.
    async fn commit_before_sync(&mut self) -> Result<()> {
        if !self.socket.has_input() && !self.transaction().is_explicit() {
            self.socket.look_ahead().await?;
        }
        if self.socket.is_sync_next() { self.commit_implicit().await } else { Ok(()) }
    }

    fn conclude(&mut self, outcome: Outcome, prepared: &Prepared) -> Result<()> {
        self.apply_settings();
        if let (Outcome::Complete(tag), Some(since)) = (&outcome, self.busy_since) {
            let rows = tag.rsplit(' ').next().and_then(|count| count.parse().ok()).unwrap_or(0);
            self.shared.statistics.record(&self.client, prepared, rows, since.elapsed());
        }
        self.record_statement(None);
        match outcome {
            Outcome::Complete(tag) => self.socket.responses.push(&CommandComplete::new(tag)),
            Outcome::Suspended => self.socket.responses.push(&PortalSuspended::new()),
            Outcome::Empty => self.socket.responses.push(&EmptyQueryResponse::new()),
        }
    }
}
