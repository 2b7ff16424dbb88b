//! AUTH: who a client is.

use breccia_types::NodeClock;
use bytes::Bytes;

use super::{ConnectionCommand, connection};
use crate::arguments::Arguments;
use crate::command::Parsed;
use crate::error::ReplyError;
use crate::table::{Spec, commands, parse};

pub(crate) const COMMANDS: &[Spec] = commands! { Connection
    "auth" -2 [NO_SCRIPT LOADING STALE FAST NO_AUTH ALLOW_BUSY] NO_KEYS parse(auth),
        "1.0.0" "O(N)" "Signs in with a user's password, or with a token.";
};

/// What a client signs in with.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The user; a token does without.
    pub user: Option<Bytes>,
    /// A password or a token.
    pub secret: Bytes,
}

/// Secrets are not for logs.
impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials").field("user", &self.user).finish_non_exhaustive()
    }
}

fn auth(arguments: Arguments<'_>, _: &NodeClock) -> Parsed {
    let credentials = match arguments.len() {
        2 => Credentials { user: None, secret: arguments.bytes(1) },
        3 => Credentials { user: Some(arguments.bytes(1)), secret: arguments.bytes(2) },
        _ => return Err(ReplyError::Syntax),
    };
    connection(ConnectionCommand::Auth(credentials))
}
