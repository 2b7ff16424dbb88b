//! The values of a connection's settings.

mod kind;
mod table;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use breccia_postgres_dialect::catalog::{OnCommit, SettingEntry};
use breccia_postgres_dialect::write::{Isolation, WriteOptions};
use breccia_postgres_values::{Error, IntervalStyle, Result, SqlState, Zone};

use self::kind::Kind;
use self::table::{DEFAULT_SEARCH_PATH, DEFINITIONS, Definition, REPORTED};
use crate::backend::QueryOptions;
use crate::limits::SETTINGS_BYTES_MAX;

/// The memory of a changed setting, besides its name and value.
const ENTRY_BYTES: usize = 64;

/// The settings of a connection. A clone is cheap, and serves as a snapshot for a rollback.
#[derive(Clone)]
pub(crate) struct Settings {
    current: Arc<Values>,
    /// The values without the changes that end with the transaction.
    lasting: Arc<Values>,
    /// The values that `reset` restores.
    initial: Arc<Values>,
    /// The temporary tables that each commit empties or drops, oldest first. They are kept here,
    /// because the failure of a statement and a rollback must restore them too.
    commit_actions: Option<Arc<Vec<(String, OnCommit)>>>,
}

/// A value for each setting. Those that every statement needs are also kept in parsed form.
#[derive(Clone, Default)]
pub(crate) struct Values {
    changed: BTreeMap<String, String>,
    pub(crate) size_bytes: usize,
    pub(crate) zone: Zone,
    pub(crate) extra_float_digits: i8,
    pub(crate) interval_style: IntervalStyle,
    /// `None` stands for the default.
    pub(crate) search_path: Option<Arc<str>>,
    pub(crate) statement_timeout: Option<Duration>,
    pub(crate) transaction_timeout: Option<Duration>,
    pub(crate) idle_timeout: Option<Duration>,
    pub(crate) idle_in_transaction_timeout: Option<Duration>,
    pub(crate) hides_warnings: bool,
    pub(crate) hides_notices: bool,
    pub(crate) query: QueryOptions,
    pub(crate) write: WriteOptions,
    /// `None` unless the transaction has chosen its mode.
    is_read_only: Option<bool>,
    is_read_only_by_default: bool,
    /// `None` unless the transaction has chosen its level.
    isolation: Option<Isolation>,
    default_isolation: Isolation,
}

impl Settings {
    /// Returns the defaults for a user.
    pub(crate) fn new(user: &str, is_superuser: bool) -> Result<Self> {
        let mut values = Values { extra_float_digits: 1, ..Values::default() };
        values.put("session_authorization", user)?;
        if is_superuser {
            values.put("is_superuser", "on")?;
        }
        let values = Arc::new(values);
        Ok(Self {
            current: Arc::clone(&values),
            lasting: Arc::clone(&values),
            initial: values,
            commit_actions: None,
        })
    }

    /// Makes the present values those that `reset` restores.
    pub(crate) fn into_initial(mut self) -> Self {
        self.commit();
        Self { initial: Arc::clone(&self.current), ..self }
    }

    pub(crate) fn values(&self) -> &Arc<Values> {
        &self.current
    }

    /// Returns the name as PostgreSQL capitalizes it.
    pub(crate) fn canonical_name(name: &str) -> &str {
        Definition::named(name).map_or(name, |definition| definition.name)
    }

    pub(crate) fn show(&self, name: &str) -> Result<String> {
        match Definition::named(name) {
            Some(definition) => Ok(definition.kind.display(self.current.get(definition))),
            None => self
                .current
                .changed
                .get(&name.to_ascii_lowercase())
                .cloned()
                .ok_or_else(|| unknown(name)),
        }
    }

    /// Changes a setting, or resets it if `value` is `None`.
    pub(crate) fn set(&mut self, name: &str, value: Option<&str>, is_local: bool) -> Result<()> {
        let initial = Arc::clone(&self.initial);
        let Some(definition) = Definition::named(name) else {
            let name = custom_name(name)?;
            let value = value.or(initial.changed.get(&name).map(String::as_str));
            // An application's setting remains defined after a local change has ended.
            if !self.lasting.changed.contains_key(&name) {
                self.put(&name, "", false)?;
            }
            return self.put(&name, value.unwrap_or_default(), is_local);
        };
        let reset_value = initial.get(definition);
        let value = value.unwrap_or(reset_value);
        let value = match definition.kind {
            Kind::User => self.assumed_user(definition, value)?,
            kind => kind.parse(definition.name, value, reset_value)?,
        };
        // A new default applies only to later transactions.
        if let Some(mode) = definition.name.strip_prefix("default_").and_then(Definition::named) {
            let unchanged = self.current.get(mode).to_owned();
            self.put(mode.name, &unchanged, true)?;
        }
        self.put(definition.name, &value, is_local || definition.is_transaction_mode())
    }

    /// A connection keeps the permissions of the user who has signed in.
    fn assumed_user(&self, definition: &Definition, name: &str) -> Result<String> {
        let own = self.initial.changed.get("session_authorization");
        if own.is_some_and(|own| own == name) || (definition.name == "role" && name == "none") {
            return Ok(name.to_owned());
        }
        Err(Error::unsupported(format_args!("assuming the role \"{name}\"")).with_hint(
            "Connect as that user. A member has the permissions of its groups without this.",
        ))
    }

    /// Returns the name and the value in the form in which they can be stored for a role.
    pub(crate) fn check(&self, name: &str, value: &str) -> Result<(String, String)> {
        if Definition::named(name).is_some_and(|it| matches!(it.kind, Kind::User)) {
            return Err(Error::unsupported(format_args!("storing \"{name}\" for a role")));
        }
        self.clone().set(name, Some(value), false)?;
        let known = Definition::named(name).map(|definition| definition.name.to_owned());
        Ok((known.unwrap_or_else(|| name.to_ascii_lowercase()), value.to_owned()))
    }

    pub(crate) fn commit_actions(&self) -> &[(String, OnCommit)] {
        self.commit_actions.as_deref().map_or(&[], Vec::as_slice)
    }

    /// Returns the table's previous action.
    pub(crate) fn on_commit(&mut self, table: &str, action: OnCommit) -> OnCommit {
        let actions = Arc::make_mut(self.commit_actions.get_or_insert_default());
        let known = actions.iter().position(|(name, _)| name == table);
        let previous = known.map(|position| actions.remove(position).1);
        actions.extend((action != OnCommit::PreserveRows).then(|| (table.to_owned(), action)));
        previous.unwrap_or_default()
    }

    /// Stores a value that is in canonical form, even that of a read-only setting.
    pub(crate) fn put(&mut self, name: &str, value: &str, is_local: bool) -> Result<()> {
        Arc::make_mut(&mut self.current).put(name, value)?;
        if !is_local {
            Arc::make_mut(&mut self.lasting).put(name, value)?;
        }
        Ok(())
    }

    /// Resets everything except the modes of the current transaction.
    pub(crate) fn reset_all(&mut self) -> Result<()> {
        for name in Arc::clone(&self.current).changed.keys() {
            let is_kept =
                |it: &Definition| it.is_transaction_mode() || matches!(it.kind, Kind::ReadOnly(_));
            if !Definition::named(name).is_some_and(is_kept) {
                self.set(name, None, false)?;
            }
        }
        Ok(())
    }

    /// Ends the local changes.
    pub(crate) fn commit(&mut self) {
        self.current = Arc::clone(&self.lasting);
    }

    /// Gives a chained transaction the modes of its predecessor.
    pub(crate) fn inherit_modes(&mut self, previous: &Values) -> Result<()> {
        let mut modes = DEFINITIONS.iter().filter(|definition| definition.is_transaction_mode());
        modes.try_for_each(|mode| self.put(mode.name, previous.get(mode), true))
    }

    pub(crate) fn entries(&self) -> Vec<SettingEntry> {
        let entry = |definition: &Definition| SettingEntry {
            name: definition.name.to_owned(),
            value: self.current.get(definition).to_owned(),
            reset_value: self.initial.get(definition).to_owned(),
            unit: definition.kind.unit(),
            kind: definition.kind.type_name(),
            description: definition.description,
            is_read_only: matches!(definition.kind, Kind::ReadOnly(_)),
        };
        DEFINITIONS.iter().map(entry).collect()
    }
}

impl Values {
    pub(crate) fn isolation(&self) -> Isolation {
        self.isolation.unwrap_or(self.default_isolation)
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.is_read_only.unwrap_or(self.is_read_only_by_default)
    }

    /// The setting `TimeZone`, or an empty string for its default.
    pub(crate) fn zone_name(&self) -> &str {
        self.changed.get("TimeZone").map_or("", String::as_str)
    }

    pub(crate) fn search_path_text(&self) -> &str {
        self.search_path.as_deref().unwrap_or(DEFAULT_SEARCH_PATH)
    }

    /// Returns the names and values that a client which knows `known` must be told.
    pub(crate) fn reports(&self, known: Option<&Self>) -> Vec<(&'static str, &str)> {
        let reported = REPORTED.iter().filter_map(|name| Definition::named(name));
        reported
            .filter(|setting| known.is_none_or(|known| known.get(setting) != self.get(setting)))
            .map(|setting| (setting.name, self.get(setting)))
            .collect()
    }

    fn get(&self, definition: &Definition) -> &str {
        let mut value = self.changed.get(definition.name);
        if value.is_none() && definition.is_transaction_mode() {
            value = self.changed.get(&format!("default_{}", definition.name));
        }
        value.map_or(definition.default, String::as_str)
    }

    /// Stores a value that is in canonical form.
    fn put(&mut self, name: &str, value: &str) -> Result<()> {
        let size = |value: &str| ENTRY_BYTES + name.len() + value.len();
        let size_bytes =
            self.size_bytes + size(value) - self.changed.get(name).map_or(0, |old| size(old));
        if size_bytes > SETTINGS_BYTES_MAX {
            let message = format!("the settings exceed the limit of {SETTINGS_BYTES_MAX} bytes");
            return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message));
        }
        let duration = value.parse().ok().filter(|&millis| millis > 0).map(Duration::from_millis);
        match name {
            "TimeZone" => self.zone = Zone::from_setting(value)?,
            "extra_float_digits" => {
                self.extra_float_digits = value.parse().map_err(Error::internal)?
            }
            "IntervalStyle" if value == "iso_8601" => self.interval_style = IntervalStyle::Iso8601,
            "IntervalStyle" => self.interval_style = IntervalStyle::Postgres,
            "search_path" => self.search_path = Some(value.into()),
            "statement_timeout" => self.statement_timeout = duration,
            "lock_timeout" => self.write.lock_timeout = duration,
            "transaction_timeout" => self.transaction_timeout = duration,
            "idle_session_timeout" => self.idle_timeout = duration,
            "idle_in_transaction_session_timeout" => self.idle_in_transaction_timeout = duration,
            "client_min_messages" => {
                self.hides_warnings = value == "error";
                self.hides_notices = matches!(value, "warning" | "error");
            }
            "transaction_read_only" => self.is_read_only = Some(value == "on"),
            "default_transaction_read_only" => self.is_read_only_by_default = value == "on",
            "transaction_isolation" => self.isolation = Some(isolation(value)),
            "default_transaction_isolation" => self.default_isolation = isolation(value),
            "breccia.non_atomic" => self.write.is_non_atomic = value == "on",
            "breccia.short_writes" => self.write.skips_short_paths = value == "off",
            "breccia.allow_partial" => self.query.allows_partial = value == "on",
            "breccia.executor" => {
                self.query.is_analytical = value == "analytical";
                self.write.is_analytical = self.query.is_analytical;
            }
            "breccia.max_staleness" => self.query.staleness_max = duration,
            "breccia.skip_unfit_rows" => self.query.skips_unfit_rows = value == "on",
            _ => {}
        }
        self.size_bytes = size_bytes;
        self.changed.insert(name.to_owned(), value.to_owned());
        Ok(())
    }
}

fn isolation(value: &str) -> Isolation {
    match value {
        "serializable" => Isolation::Serializable,
        "repeatable read" => Isolation::RepeatableRead,
        _ => Isolation::ReadCommitted,
    }
}

/// Checks the name of a setting that an application defines, such as `app.tenant`.
fn custom_name(name: &str) -> Result<String> {
    let name = name.to_ascii_lowercase();
    if !name.contains('.') || name.starts_with("breccia.") {
        return Err(unknown(&name));
    }
    let is_identifier = |part: &str| {
        part.starts_with(|char: char| char.is_alphabetic() || char == '_')
            && part.chars().all(|char| char.is_alphanumeric() || matches!(char, '_' | '$'))
    };
    if !name.split('.').all(is_identifier) {
        return Err(Error::new(
            SqlState::INVALID_NAME,
            format!("invalid configuration parameter name \"{name}\""),
        ));
    }
    Ok(name)
}

fn unknown(name: &str) -> Error {
    Error::new(
        SqlState::UNDEFINED_OBJECT,
        format!("unrecognized configuration parameter \"{name}\""),
    )
}
