//! The start of a connection: encryption, the protocol's version, sign-in and initial settings.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use breccia_postgres_dialect::Catalog;
use breccia_postgres_values::{Error, Result, SqlState, text};
use breccia_types::Right;
use breccia_types::sql_name::DEFAULT_DATABASE;
use bytes::{Buf, BufMut, BytesMut};
use parking_lot::Mutex;
use pgwire::messages::startup::{Authentication, NegotiateProtocolVersion};

use crate::backend::{Database, Login};
use crate::cancel::CancelKey;
use crate::front::Shared;
use crate::interrupts::Activity;
use crate::limits::{CATALOG_BYTES_MAX, CATALOG_BYTES_MIN, STARTUP_TIMEOUT};
use crate::request::{Phase, take_string, violation};
use crate::scram;
use crate::sequences::Drawn;
use crate::settings::Settings;
use crate::socket::Socket;
use crate::statistics::Statistics;

const PROTOCOL_3_0: i32 = 3 << 16;
const CANCEL_REQUEST: i32 = (1234 << 16) | 5678;
const TLS_REQUEST: i32 = (1234 << 16) | 5679;
const GSS_REQUEST: i32 = (1234 << 16) | 5680;

/// Another name of the default database, to which many tools connect unless told otherwise.
const MAINTENANCE_DATABASE: &str = "postgres";

/// A client that has signed in.
pub(crate) struct Client {
    pub(crate) database: Arc<dyn Database>,
    /// The name by which the client has opened the database.
    pub(crate) database_name: Cow<'static, str>,
    pub(crate) key: CancelKey,
    pub(crate) initial_settings: Settings,
    pub(crate) catalog_bytes_max: usize,
    pub(crate) interface: Interface,
    /// Whether the client has run a definition, and so may have temporary tables.
    pub(crate) has_defined: AtomicBool,
    pub(crate) drawn: Mutex<Drawn>,
}

/// The way in which a client's statements arrive.
pub(crate) enum Interface {
    /// A connection, whose statements are counted here.
    Connection(Arc<Statistics>),
    /// An API call that may write.
    Write,
    /// An API call whose query must have no effects.
    Query,
}

/// The content of a startup message.
#[derive(Default)]
struct Startup {
    version: i32,
    user: String,
    database: String,
    /// Names and values. Later ones take precedence.
    settings: Vec<(String, String)>,
    extensions: Vec<String>,
}

/// Returns `None` if the client has disconnected, or has only sent a cancellation.
pub(crate) async fn admit(
    shared: &Shared,
    socket: &mut Socket,
    peer: SocketAddr,
) -> Result<Option<Client>> {
    socket.interrupts.enter(Activity::Starting, Some(STARTUP_TIMEOUT));
    let Some(startup) = negotiate(shared, socket).await? else { return Ok(None) };
    if startup.version != PROTOCOL_3_0 || !startup.extensions.is_empty() {
        socket.responses.push(&NegotiateProtocolVersion::new(PROTOCOL_3_0, startup.extensions))?;
    }
    if socket.stream.lacks_required_tls() {
        return Err(Error::new(
            SqlState::INVALID_AUTHORIZATION_SPECIFICATION,
            "this connection requires TLS",
        )
        .with_hint("Connect with sslmode=verify-full."));
    }
    let login = Login { user: &startup.user, password: None, peer };
    let Some(database) = sign_in(shared, socket, login).await? else { return Ok(None) };
    socket.responses.push(&Authentication::Ok)?;
    let name = if startup.database.is_empty() { &startup.user } else { &startup.database };
    let initial_settings = initial_settings(shared, socket, &*database, &startup.settings)?;
    if name != DEFAULT_DATABASE && name != MAINTENANCE_DATABASE {
        let catalog = socket.wait(database.catalog(initial_settings.values().query)).await?;
        if !catalog.has_database(name) {
            let message = format!("database \"{name}\" does not exist");
            return Err(Error::new(SqlState::INVALID_CATALOG_NAME, message)
                .with_hint("Connect to the database \"breccia\"."));
        }
    }

    let pool_bytes = socket.account().pool().usage().capacity_bytes;
    Ok(Some(Client {
        database,
        database_name: name.clone().into(),
        key: socket.interrupts.cancels.key(),
        initial_settings,
        catalog_bytes_max: pool_bytes.clamp(CATALOG_BYTES_MIN, CATALOG_BYTES_MAX),
        interface: Interface::Connection(Arc::clone(&shared.statistics)),
        has_defined: AtomicBool::default(),
        drawn: Mutex::default(),
    }))
}

/// As in PostgreSQL, an invalid setting of the role causes only a warning, and the client's own
/// settings take precedence.
fn initial_settings(
    shared: &Shared,
    socket: &mut Socket,
    database: &dyn Database,
    requested: &[(String, String)],
) -> Result<Settings> {
    let mut settings = Settings::new(database.user(), database.has(Right::Admin))?;
    if let Some(count) = shared.backend.connections_max() {
        settings.put("max_connections", &count.to_string(), false)?;
    }
    for (name, value) in database.role_settings() {
        if let Err(error) = settings.set(&name, Some(&value), false) {
            socket.responses.warning(&error)?;
        }
    }
    for (name, value) in requested {
        settings.set(name, Some(value), false)?;
    }
    Ok(settings.into_initial())
}

impl Client {
    /// Returns the name of the database as tables store it.
    pub(crate) fn stored_database(&self) -> &str {
        if self.database_name == MAINTENANCE_DATABASE {
            DEFAULT_DATABASE
        } else {
            &self.database_name
        }
    }

    /// Returns the connection's temporary schema, if that contains anything.
    pub(crate) fn used_temporary_schema(&self, catalog: &Catalog) -> Option<&str> {
        let schema =
            self.has_defined.load(Ordering::Relaxed).then(|| self.database.temporary_schema())?;
        schema.filter(|schema| catalog.has_relations_in(self.stored_database(), schema))
    }
}

async fn negotiate(shared: &Shared, socket: &mut Socket) -> Result<Option<Startup>> {
    let mut answered = Vec::new();
    while let Some(frame) = socket.receive(Phase::Startup).await? {
        let mut body = frame.body;
        match take_integer(&mut body)? {
            code @ (TLS_REQUEST | GSS_REQUEST) if !answered.contains(&code) => {
                answered.push(code);
                // An attacker on the network could have added these bytes to the client's session.
                if socket.has_input() || !body.is_empty() {
                    return Err(violation("unencrypted data followed the request for encryption"));
                }
                let accepts = code == TLS_REQUEST && socket.stream.offers_tls();
                socket.responses.bytes.put_u8(if accepts { b'S' } else { b'N' });
                socket.flush().await?;
                if accepts {
                    socket.stream.start_tls();
                }
            }
            CANCEL_REQUEST => {
                let key = CancelKey {
                    process_id: take_integer(&mut body)?,
                    secret: take_integer(&mut body)?,
                };
                // Some clients disconnect at once, which must not stop the forwarding.
                if body.is_empty() && !shared.cancels.cancel(key) {
                    let _best_effort =
                        tokio::time::timeout(STARTUP_TIMEOUT, shared.backend.forward_cancel(key))
                            .await;
                }
                break;
            }
            version if version >> 16 == 3 => return Startup::parse(version, &body).map(Some),
            version => {
                return Err(Error::unsupported(format_args!(
                    "protocol {}.{}",
                    version >> 16,
                    version & 0xffff
                )));
            }
        }
    }
    Ok(None)
}

fn take_integer(body: &mut BytesMut) -> Result<i32> {
    body.try_get_i32().map_err(|_| violation("the startup message is too short"))
}

async fn sign_in(
    shared: &Shared,
    socket: &mut Socket,
    login: Login<'_>,
) -> Result<Option<Arc<dyn Database>>> {
    if let Some(database) = socket.wait(shared.backend.sign_in(login)).await? {
        return Ok(Some(database));
    }
    if let Some(derivation) = shared.backend.derivation(login.user) {
        return scram::sign_in(&*shared.backend, socket, login, derivation).await;
    }
    socket.responses.push(&Authentication::CleartextPassword)?;
    let Some(frame) = socket.receive(Phase::Password).await? else { return Ok(None) };
    socket.wait(shared.backend.sign_in(Login { password: Some(frame.password()?), ..login })).await
}

impl Startup {
    fn parse(version: i32, mut body: &[u8]) -> Result<Self> {
        let mut startup = Self { version, ..Self::default() };
        while body != [0] {
            let name = take_string(&mut body)?;
            let value = take_string(&mut body)?.to_owned();
            match name {
                "" => return Err(violation("the startup message continues after its end")),
                "user" => startup.user = value,
                "database" => startup.database = value,
                "options" => startup.settings = [parse_options(&value)?, startup.settings].concat(),
                "replication" if text::parse_bool(&value) == Some(false) => {}
                "replication" => return Err(Error::unsupported("the replication protocol")),
                _ if name.starts_with("_pq_.") => startup.extensions.push(name.to_owned()),
                _ => startup.settings.push((name.to_owned(), value)),
            }
        }
        if startup.user.is_empty() {
            return Err(Error::new(
                SqlState::INVALID_AUTHORIZATION_SPECIFICATION,
                "the startup message has no user name",
            ));
        }
        Ok(startup)
    }
}

/// Parses `-c name=value` and `--name=value`. A backslash escapes a space.
fn parse_options(options: &str) -> Result<Vec<(String, String)>> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut chars = options.chars();
    while let Some(char) = chars.next() {
        match char {
            '\\' => word.extend(chars.next()),
            _ if char.is_ascii_whitespace() => words.push(std::mem::take(&mut word)),
            _ => word.push(char),
        }
    }
    words.push(word);
    let mut words = words.iter().map(String::as_str).filter(|word| !word.is_empty());
    let mut settings = Vec::new();
    while let Some(word) = words.next() {
        let assignment = if word == "-c" {
            words.next()
        } else {
            word.strip_prefix("-c").or_else(|| word.strip_prefix("--"))
        };
        let Some((name, value)) = assignment.and_then(|text| text.split_once('=')) else {
            return Err(Error::new(
                SqlState::SYNTAX_ERROR,
                format!("invalid startup option: {word}"),
            )
            .with_hint("Write each option as -c name=value."));
        };
        settings.push((name.replace('-', "_"), value.to_owned()));
    }
    Ok(settings)
}
