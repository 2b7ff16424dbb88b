//! `login` and `logout`.

use std::path::PathBuf;

use anyhow::Result;
use breccia_command::client::{Server, ServerArgs};
use breccia_command::exit::{Exit, Failure};
use breccia_command::login::{Login, follow_ca, forget};
use clap::Args;

use crate::commands::access::{ask_secret, done};

/// Arguments of `login`.
#[derive(Debug, Args)]
pub(crate) struct LoginArgs {
    /// The certificate of the cluster's CA, such as ca.pem from a data directory; it is saved with
    /// the token [env: BRECCIA_CA]
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    #[command(flatten)]
    server: ServerArgs,
}

/// Saves a token if the node accepts it.
pub(crate) async fn login(args: LoginArgs) -> Result<Exit> {
    let address = &args.server.server;
    let mut login = Login::anonymous(address, args.ca.as_deref())?;
    login.token = Some(ask_secret("Token: ", false)?.trim().to_owned());
    let server = Server::connect_with(address, &login).await?;
    let answer = server.ask(server.who_am_i()).await?;
    let Some(user) = answer.user else {
        let reason = "it is open and has no users (see `breccia secure --help`)";
        return Err(
            Failure::fix(format!("the node at {address} did not sign you in: {reason}")).into()
        );
    };
    let file = login.save(address)?;
    if let Ok(authority) = server.authority().await {
        follow_ca(address, &authority.certificates).await?;
    }
    let said = format!("signed in as {}; the token is saved in {}", user.name, file.display());
    done(&args.server, &said)
}

/// Deletes the saved token for an address.
pub(crate) fn logout(args: &ServerArgs) -> Result<Exit> {
    let address = Server::plain(&args.server);
    if !forget(&args.server)? {
        return done(args, &format!("there is no saved token for {address}"));
    }
    done(args, &format!("deleted the saved token for {address}; the token itself remains valid"))
}
