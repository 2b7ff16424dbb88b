//! AUTH, and the checks of which commands a client may call.

use std::net::IpAddr;
use std::sync::Arc;

use breccia_types::RequestError;
use bytes::Bytes;

use super::{ConnectionCommand, connection, rules};
use crate::arguments::Arguments;
use crate::command::{Command, Now, Parsed};
use crate::error::ReplyError;
use crate::front::Backend;
use crate::limits::VALUES_READ_TOGETHER_MAX;
use crate::table::{Spec, commands, flags, parse};

pub(crate) const COMMANDS: &[Spec] = commands! { Connection
    "auth" -2 [NO_SCRIPT LOADING STALE FAST NO_AUTH ALLOW_BUSY] NO_KEYS parse(auth),
        "1.0.0" "O(N)" "Signs in with a user's password, or with a token.";
};

/// The credentials that a client signs in with.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Credentials {
    /// The user name, which is optional for a token.
    pub(crate) user: Option<Bytes>,
    /// A password or a token.
    pub(crate) secret: Bytes,
}

/// Secrets are not for logs.
impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials").field("user", &self.user).finish_non_exhaustive()
    }
}

fn auth(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let credentials = match arguments.len() {
        2 => Credentials { user: None, secret: arguments.bytes(1) },
        3 => Credentials { user: Some(arguments.bytes(1)), secret: arguments.bytes(2) },
        _ => return Err(ReplyError::Syntax),
    };
    connection(ConnectionCommand::Auth(credentials))
}

/// Redis's name for clients that have not signed in.
pub(crate) const DEFAULT_USER: &str = "default";

/// Rejects a command that the client may not call on any key.
///
/// # Errors
/// Redis's error for a missing sign-in or permission.
pub(crate) fn check(node: &dyn Backend, spec: &Spec) -> Result<(), ReplyError> {
    if spec.flags.has(flags::NO_AUTH) {
        return Ok(());
    }
    node.check(spec.right()).map_err(|error| match error {
        RequestError::NotPermitted { .. } => ReplyError::NotPermitted { command: spec.name },
        error => error.into(),
    })?;
    // A node with outdated users rejects every access to keys and channels, but answers PING.
    if rules::govern(spec)
        && node.user().is_some()
        && let Ok(Some(user)) = node.caller()
        && !rules::allow_command(&user.redis, spec)
    {
        node.record_refusal(format!("Redis command {}", spec.name));
        return Err(ReplyError::NotPermitted { command: spec.name });
    }
    Ok(())
}

/// Rejects a whole command whose parts take effect separately, if any part would be rejected.
///
/// # Errors
/// Redis's error for a missing sign-in or permission.
pub(crate) fn check_all(node: &dyn Backend, command: &Command) -> Result<(), ReplyError> {
    match command {
        Command::WriteScattered(writes) => {
            writes.iter().try_for_each(|write| node.check_write(write))?;
        }
        Command::ReadMany(read) if read.keys().count() > VALUES_READ_TOGETHER_MAX => {
            read.keys().try_for_each(|key| node.check_read(key))?;
        }
        _ => {}
    }
    Ok(())
}

/// Signs a client in or out, if the command does so.
///
/// # Errors
/// Redis's error for a failed sign-in. The client keeps its previous identity.
pub(crate) async fn sign_in(
    node: &dyn Backend,
    command: &ConnectionCommand,
    from: IpAddr,
) -> Result<Option<Arc<dyn Backend>>, ReplyError> {
    let Credentials { user, secret } = match command {
        ConnectionCommand::Auth(given) => given,
        ConnectionCommand::Hello { credentials: Some(given), .. } => given,
        ConnectionCommand::Hello { credentials: None, .. } => {
            let signed_out = |_| ReplyError::HelloSignedOut;
            return node.check(None).map(|()| None).map_err(signed_out);
        }
        ConnectionCommand::Reset => return Ok(Some(node.signed_out())),
        _ => return Ok(None),
    };
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let user = user.as_deref().map(text);
    // Libraries send the user `default` if they are given only a password.
    let is_default = user.as_deref() == Some(DEFAULT_USER);
    match node.sign_in(user.clone().filter(|_| !is_default), text(secret), from).await {
        Ok(node) => Ok(Some(node)),
        Err(RequestError::Unauthenticated { .. }) if node.is_open() => match user {
            // The cluster does not require a password, so any password is accepted.
            Some(_) if is_default => Ok(Some(node.signed_out())),
            Some(_) => Err(ReplyError::WrongPassword),
            None => Err(ReplyError::NoPasswordSet),
        },
        Err(RequestError::Unauthenticated { .. }) => Err(ReplyError::WrongPassword),
        Err(error) => Err(error.into()),
    }
}
