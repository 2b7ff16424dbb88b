//! Runs the statements that are not plain queries.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use breccia_postgres_dialect::statement::{Assignment, Command, CopyOptions};
use breccia_postgres_values::{Error, Result, SqlState, Type, Value};

use super::Connection;
use super::portals::{Sink, Started, unknown_portal};
use super::transactions::outside_block;
use crate::copy::CopyWriter;
use crate::memory::retained;
use crate::parameters;
use crate::portal::{Portal, Rows};
use crate::transaction::Block;

impl Connection<'_> {
    /// Starts the command of `portal`. `may_suspend` tells whether the client has set a row limit.
    pub(super) async fn start_command(
        &mut self,
        command: &Command,
        portal: &Portal,
        may_suspend: bool,
    ) -> Result<Started> {
        let tag = match command {
            Command::Show(name) => return self.show(name.as_deref(), portal).map(Started::Rows),
            Command::Explain(options) => {
                return self.explain(portal, *options).await.map(Started::Rows);
            }
            Command::Execute { name, untyped } => return self.execute(name, untyped, portal).await,
            Command::Fetch(fetch) => return self.fetch(fetch, portal, may_suspend).await,
            Command::Copy(options) => return self.copy(options, portal).await,
            Command::CopyFrom(copy) => return self.copy_from(copy, portal).await,
            Command::Define(_) => {
                return self.start_write(&portal.prepared, &portal.parameters).await;
            }
            Command::Transaction(command) => self.control_transaction(command).await?,
            Command::Declare(declare) => {
                self.declare(declare, portal).await?;
                "DECLARE CURSOR"
            }
            Command::Close(Some(name)) => {
                self.portals.remove(name).ok_or_else(|| unknown_portal("cursor", name))?;
                "CLOSE CURSOR"
            }
            Command::Close(None) => {
                self.portals.clear();
                "CLOSE CURSOR ALL"
            }
            Command::Prepare { name, .. } => {
                self.add_statement(name.clone(), portal.prepared.inner_query()?, true).await?;
                "PREPARE"
            }
            Command::Deallocate(Some(name)) => {
                self.statement(name)?;
                self.remove_statement(name);
                "DEALLOCATE"
            }
            Command::Deallocate(None) => {
                self.deallocate_all();
                "DEALLOCATE ALL"
            }
            Command::Set { assignments, is_local } => {
                self.set(assignments, *is_local)?;
                "SET"
            }
            Command::SetSnapshot(identifier) => {
                self.set_snapshot(identifier).await.map(|()| "SET")?
            }
            Command::Reset(Some(name)) => {
                self.set(&[Assignment { name: name.clone(), value: None }], false)?;
                "RESET"
            }
            Command::Reset(None) => self.settings.reset_all().map(|()| "RESET")?,
            Command::DiscardAll => self.discard_all().await.map(|()| "DISCARD ALL")?,
            Command::DiscardTemporary => self.discard_temporary().await.map(|()| "DISCARD TEMP")?,
            Command::DiscardSequences => {
                self.discard_sequences();
                "DISCARD SEQUENCES"
            }
            Command::NoOp(tag) => tag,
        };
        Ok(Started::Complete(tag.to_owned()))
    }

    fn show(&self, name: Option<&str>, portal: &Portal) -> Result<Rows> {
        let mut rows = Vec::new();
        if let Some(name) = name {
            rows.push(vec![self.settings.show(name)?.into()]);
        } else {
            for entry in self.settings.entries() {
                let value = self.settings.show(&entry.name)?;
                rows.push(vec![entry.name.into(), value.into(), entry.description.into()]);
            }
        }
        let columns = portal.columns.clone().unwrap_or_default();
        Ok(Rows::complete(columns, rows, self.socket.account().reservation()))
    }

    async fn execute(&mut self, name: &str, untyped: &[bool], portal: &Portal) -> Result<Started> {
        let prepared = Arc::clone(self.statement(name)?);
        if prepared.command.is_some() || prepared.is_empty() {
            return Err(Error::unsupported(
                "EXECUTE of a statement that is not a query or a write",
            ));
        }
        let prepared = self.revalidate(name, prepared).await?;
        let values = self
            .arguments(name, untyped.to_vec(), portal, prepared.parameter_types.clone())
            .await?;
        let values = prepared.with_literals(values);
        if prepared.write.is_some() {
            return self.start_write(&prepared, &values).await;
        }
        self.start_query(prepared.plan()?, &values).await.map(Started::Rows)
    }

    /// Evaluates the arguments of `execute`.
    async fn arguments(
        &mut self,
        name: &str,
        untyped: Vec<bool>,
        portal: &Portal,
        types: Vec<Type>,
    ) -> Result<Arc<[Value]>> {
        if types.is_empty() {
            return Ok(Arc::default());
        }
        let arguments = portal.prepared.plan.as_ref();
        let Some(arguments) = arguments.filter(|plan| plan.columns.len() == types.len()) else {
            return Err(Error::new(
                SqlState::SYNTAX_ERROR,
                format!("wrong number of parameters for prepared statement \"{name}\""),
            ));
        };
        let mut rows = self.start_query(arguments, &portal.parameters).await?;
        let row = rows.next(self.socket).await?.unwrap_or_default();
        let columns = Arc::clone(&rows.columns);
        self.compute(false, move |scope, _| {
            let own = columns.iter().zip(&untyped);
            let own = own.map(|(it, &is_untyped)| if is_untyped { Type::UNKNOWN } else { it.ty });
            let typed = row.iter().cloned().zip(own).zip(&types);
            typed
                .map(|((value, from), &to)| parameters::assign(value, from, to, scope))
                .map(retained)
                .collect()
        })
        .await
    }

    async fn copy(&mut self, options: &CopyOptions, portal: &Portal) -> Result<Started> {
        let mut rows = self.start_query(portal.prepared.plan()?, &portal.parameters).await?;
        // A missing permission must be reported before the client starts to write its file.
        rows.fill(self.socket).await?;
        let mut writer = CopyWriter::start(options, &rows.columns, &mut self.socket.responses)?;
        let count = self.deliver(&mut rows, None, Sink::Copy(&mut writer)).await?;
        writer.finish(&mut self.socket.responses)?;
        Ok(Started::Complete(format!("COPY {count}")))
    }

    pub(super) fn set(&mut self, assignments: &[Assignment], is_local: bool) -> Result<()> {
        if is_local && self.transaction().block == Block::Single {
            self.warn(&outside_block("SET LOCAL and SET TRANSACTION"))?;
        }
        // `rollback and chain` would otherwise inherit a mode that was rejected.
        let before = self.settings.clone();
        self.assign(assignments, is_local).inspect_err(|_| self.settings = before)
    }

    fn assign(&mut self, assignments: &[Assignment], is_local: bool) -> Result<()> {
        let must_stay_read_only =
            self.settings.values().is_read_only() && self.transaction().isolation.is_some();
        for Assignment { name, value } in assignments {
            self.settings.set(name, value.as_deref(), is_local)?;
        }
        if must_stay_read_only && !self.settings.values().is_read_only() {
            let message = "the read-write mode must be set before any query or savepoint";
            return Err(Error::new(SqlState::ACTIVE_SQL_TRANSACTION, message));
        }
        self.check_isolation()
    }

    fn deallocate_all(&mut self) {
        Arc::make_mut(&mut self.statements).retain(|name, _| name.is_empty());
    }

    async fn discard_all(&mut self) -> Result<()> {
        if self.transaction().block != Block::Single {
            return Err(Error::new(
                SqlState::ACTIVE_SQL_TRANSACTION,
                "DISCARD ALL cannot run inside a transaction block",
            ));
        }
        if self.client.has_defined.load(Ordering::Relaxed) {
            self.discard_temporary().await?;
        }
        self.discard_sequences();
        self.unlock_all().await?;
        self.portals.clear();
        self.deallocate_all();
        self.settings.reset_all()?;
        self.finish();
        Ok(())
    }
}
