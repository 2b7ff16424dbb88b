//! Who a client is, and which commands it may call.

use std::net::IpAddr;

use breccia_node::{Credentials, Identity, Node};
use breccia_redis::command::Command;
use breccia_redis::connection::ConnectionCommand;
use breccia_redis::connection::access::Credentials as Given;
use breccia_redis::error::ReplyError;
use breccia_redis::limits::VALUES_READ_TOGETHER_MAX;
use breccia_redis::table::{Spec, flags};
use breccia_types::{AccessMode, RequestError};

/// Who clients are that do not sign in, as Redis calls them.
pub(crate) const DEFAULT_USER: &str = "default";

/// Refuses a command that its client may call on no key at all.
///
/// # Errors
/// In Redis's words.
pub(crate) fn check(node: &Node, spec: &Spec) -> Result<(), ReplyError> {
    let judged = match spec.right() {
        _ if spec.flags.has(flags::NO_AUTH) => return Ok(()),
        Some(right) => node.check_right(right),
        None => node.check_signed_in(),
    };
    judged.map_err(|error| match error {
        RequestError::NotPermitted { .. } => ReplyError::NotPermitted { command: spec.name },
        error => error.into(),
    })
}

/// Refuses a command as a whole whose parts take effect one by one, if one of them would be refused.
///
/// # Errors
/// In Redis's words.
pub(crate) fn check_all(node: &Node, command: &Command) -> Result<(), ReplyError> {
    match command {
        Command::WriteScattered(writes) => {
            writes.iter().try_for_each(|write| node.check_strings(write))?;
        }
        Command::ReadMany(read) if read.keys().count() > VALUES_READ_TOGETHER_MAX => {
            read.keys().try_for_each(|key| node.check_string(key))?;
        }
        _ => {}
    }
    Ok(())
}

/// Signs a client in, or out, if that is what its command is about.
///
/// # Errors
/// In Redis's words. The client stays who it was.
pub(crate) async fn sign_in(
    node: &Node,
    command: &ConnectionCommand,
    from: IpAddr,
) -> Result<Option<Identity>, ReplyError> {
    let Given { user, secret } = match command {
        ConnectionCommand::Auth(given) => given,
        ConnectionCommand::Hello { credentials: Some(given), .. } => given,
        ConnectionCommand::Hello { credentials: None, .. } => {
            let signed_out = |_| ReplyError::HelloSignedOut;
            return node.check_signed_in().map(|()| None).map_err(signed_out);
        }
        ConnectionCommand::Reset => return Ok(Some(Identity::Anonymous)),
        _ => return Ok(None),
    };
    let mode = node.access_mode();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let user = user.as_deref().map(text);
    // Libraries name it if they are given a password alone.
    let is_default = user.as_deref() == Some(DEFAULT_USER);
    let credentials = Credentials {
        user: user.clone().filter(|_| !is_default),
        secret: text(secret),
        from: Some(from),
    };
    match node.sign_in(credentials).await {
        Ok(identity) => Ok(Some(identity)),
        Err(RequestError::Unauthenticated { .. }) if mode == AccessMode::Open => match user {
            // Nobody needs a password, so every one will do.
            Some(_) if is_default => Ok(Some(Identity::Anonymous)),
            Some(_) => Err(ReplyError::WrongPassword),
            None => Err(ReplyError::NoPasswordSet),
        },
        Err(RequestError::Unauthenticated { .. }) => Err(ReplyError::WrongPassword),
        Err(error) => Err(error.into()),
    }
}
