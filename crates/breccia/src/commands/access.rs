//! Access control: `user`, `grant`, `revoke`, `token`, `secure` and `whoami`.

use std::io::{self, IsTerminal};
use std::str::FromStr;
use std::time::Duration;

use anyhow::Result;
use breccia_client::access::{Token, User};
use breccia_client::{AccessMode, Code, Grant, Right, Timestamp};
use breccia_command::client::{Server, ServerArgs};
use breccia_command::exit::{Exit, Failure};
use breccia_command::output::write_line;
use breccia_command::table_view::TableView;
use breccia_command::units::{parse_duration, show_instant};
use breccia_transfer::collection::is_redis;
use breccia_types::RequestError;
use breccia_types::sql_name::is_namespace;
use breccia_types::table::{check_name, live_name};
use clap::{Args, Subcommand};
use console::Term;
use serde::Serialize;

/// Arguments of `user`.
#[derive(Debug, Args)]
pub(crate) struct UserArgs {
    #[command(subcommand)]
    command: UserCommand,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Subcommand)]
enum UserCommand {
    /// Create a user, initially without permissions
    Create {
        /// The user name
        name: String,
    },
    /// List the users, with their permissions and tokens
    List,
    /// Set a user's password, for database clients and browsers. The command prompts for it, or reads
    /// it from standard input
    Password {
        /// The user
        name: String,
        /// Remove the password, which disables password sign-in; tokens still work
        #[arg(long)]
        remove: bool,
    },
    /// Remove a user and sign them out everywhere
    Remove {
        /// The user
        name: String,
    },
}

/// Arguments of `grant` and `revoke`.
#[derive(Debug, Args)]
#[command(after_help = "\
Permissions:
  read     read rows, and call the read-only methods of services
  write    write rows, and call any method of a service
  manage   create and drop tables, and deploy functions
  observe  view the status and metrics of the cluster
  operate  drain nodes, change the number of replicas, and finish an upgrade
  admin    manage users and their permissions, and all of the above")]
pub(crate) struct GrantArgs {
    /// The user
    user: String,
    /// The permissions, separated by commas, such as read,write
    rights: Rights,
    /// The table or service that the permissions apply to; Redis keys are rows of the table redis
    /// [default: all]
    on: Option<String>,
    /// Restrict to keys with this prefix
    #[arg(long, requires = "on", allow_hyphen_values = true)]
    prefix: Option<String>,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Clone)]
struct Rights(Vec<Right>);

impl FromStr for Rights {
    type Err = RequestError;

    fn from_str(text: &str) -> Result<Self, RequestError> {
        text.split(',').map(|right| right.trim().parse()).collect::<Result<_, _>>().map(Self)
    }
}

/// Arguments of `token`.
#[derive(Debug, Args)]
pub(crate) struct TokenArgs {
    /// The user
    user: String,
    /// The lifetime of the token, such as 90d [default: unlimited]
    #[arg(long = "for", value_name = "D", value_parser = parse_duration)]
    lasts: Option<Duration>,
    /// Revoke this token instead of creating one; `breccia user list` shows the IDs
    #[arg(long, value_name = "ID", conflicts_with = "lasts")]
    revoke: Option<String>,
    #[command(flatten)]
    server: ServerArgs,
}

/// Arguments of `secure`.
#[derive(Debug, Args)]
#[command(after_help = "\
Modes:
  open      Clients that do not sign in have full access. Nodes use plain text.
  mixed     Nodes use TLS; it is optional for clients. Permissions apply to
            signed-in users, and all other clients have full access. Use this
            mode while you migrate clients.
  required  Clients must sign in, and those on other machines must use TLS.")]
pub(crate) struct SecureArgs {
    /// The new mode: open, mixed or required. Omit it to show the current mode
    access: Option<AccessMode>,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Serialize)]
struct UserDocument {
    name: String,
    grants: Vec<Grant>,
    tokens: Vec<TokenDocument>,
    has_password: bool,
    is_disabled: bool,
}

#[derive(Serialize)]
struct TokenDocument {
    id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    created_at: Option<i64>,
    expires_at: Option<i64>,
}

#[derive(Serialize)]
struct AccessDocument {
    access: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<UserDocument>,
    #[serde(skip_serializing_if = "Option::is_none")]
    users: Option<Vec<UserDocument>>,
}

/// Adds, lists, changes and removes users.
pub(crate) async fn user(args: UserArgs) -> Result<Exit> {
    let server = args.server.connect().await?;
    let said = match &args.command {
        UserCommand::List => return list(&server, args.server.json).await,
        UserCommand::Create { name } => {
            server.ask(server.create_user(name)).await?;
            format!(
                "created user {name}; grant permissions with \
                 `breccia grant {name} read,write TABLE`"
            )
        }
        UserCommand::Remove { name } => {
            server.ask(server.remove_user(name)).await?;
            format!("removed user {name} and signed them out")
        }
        UserCommand::Password { name, remove: true } => {
            server.ask(server.remove_password(name)).await?;
            format!("removed the password of {name}; tokens still work")
        }
        UserCommand::Password { name, remove: false } => {
            let password = ask_secret(&format!("New password for {name}: "), true)?;
            server.ask(server.set_password(name, password)).await?;
            format!("set the password of {name}; any previous password is no longer valid")
        }
    };
    done(&args.server, &said)
}

async fn list(server: &Server, json: bool) -> Result<Exit> {
    let answer = server.ask(server.users()).await?;
    if json {
        let users =
            answer.users.into_iter().map(UserDocument::try_from).collect::<Result<_, _>>()?;
        let document = AccessDocument { access: answer.access, user: None, users: Some(users) };
        write_line(&serde_json::to_string(&document)?)?;
        return Ok(Exit::Done);
    }
    let mut view = TableView::new(&["user", "permissions", "password", "tokens"]);
    for user in answer.users {
        let grants = user.grants.into_iter().map(|grant| Ok(Grant::try_from(grant)?.to_string()));
        let grants = grants.collect::<Result<Vec<_>, RequestError>>()?;
        let tokens: Vec<_> = user.tokens.iter().map(show_token).collect();
        let password = if user.has_password { "yes" } else { "no" };
        let name = if user.is_disabled { format!("{} (disabled)", user.name) } else { user.name };
        view.row([name, grants.join(", "), password.to_owned(), tokens.join(", ")]);
    }
    write_line(&view.to_string())?;
    write_line(&meaning(&answer.access))?;
    Ok(Exit::Done)
}

fn show_token(token: &Token) -> String {
    match token.expires_at_micros {
        Some(end) => format!("{} until {}", token.id, show_instant(Timestamp::from_micros(end))),
        None => token.id.clone(),
    }
}

/// Grants permissions.
pub(crate) async fn grant(args: GrantArgs) -> Result<Exit> {
    let server = args.server.connect().await?;
    for grant in checked_grants(&args)? {
        server.ask(server.grant(&args.user, grant)).await?;
    }
    if let Some(name) = &args.on
        && let Some(warning) = warning_about(&server, name).await
    {
        eprintln!("{warning}");
    }
    if let Some(prefix) = args.prefix.as_ref().filter(|prefix| prefix.ends_with('*')) {
        eprintln!(
            "warning: the prefix {prefix} is not a pattern; it matches only keys with that *"
        );
    }
    done(&args.server, &format!("granted to {}: {}", args.user, all_of(&args)))
}

/// Explains why a grant on this name may have no effect.
async fn warning_about(server: &Server, name: &str) -> Option<String> {
    if let Some(live) = live_name(name) {
        return Some(format!(
            "warning: a copy has only the permissions of its table; grant them on {live}"
        ));
    }
    if name == "*" {
        return Some("warning: this grant has no effect; omit the * to grant all tables".into());
    }
    if is_redis(name) || is_namespace(name) {
        return None;
    }
    // The name of a service can be longer than that of a table, and can start with an underscore.
    let may_be_service = name.split('.').all(|part| {
        part.starts_with(|c: char| !c.is_ascii_digit())
            && part.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    });
    if check_name(name).is_err() && !may_be_service {
        return Some(format!(
            "warning: this grant has no effect, because no table or service can be named \
             {name:?}; patterns and lists are not supported, so grant each table separately"
        ));
    }
    let error = server.table(name).await.err()?;
    (error.code() == Some(Code::UnknownTable)).then(|| {
        format!(
            "note: there is no table {name} yet; unless that is a service, the grant takes effect \
             when the table is created"
        )
    })
}

/// Revokes permissions.
pub(crate) async fn revoke(args: GrantArgs) -> Result<Exit> {
    let server = args.server.connect().await?;
    let mut grants = checked_grants(&args)?;
    // Admins who revoke their own permissions need `admin` until the last request.
    grants.sort_by_key(|grant| grant.right == Right::Admin);
    for grant in grants {
        server.ask(server.revoke(&args.user, grant)).await?;
    }
    done(&args.server, &format!("revoked from {}: {}", args.user, all_of(&args)))
}

/// Each grant is a request of its own, so all of them are checked before the first is sent.
fn checked_grants(args: &GrantArgs) -> Result<Vec<Grant>, Failure> {
    let checked = grants(args).map(|grant| grant.check().map(|()| grant));
    checked.collect::<Result<_, _>>().map_err(|error| Failure::fix(error.to_string()))
}

fn grants(args: &GrantArgs) -> impl Iterator<Item = Grant> {
    let of =
        |right: &Right| Grant { right: *right, on: args.on.clone(), prefix: args.prefix.clone() };
    args.rights.0.iter().map(of)
}

fn all_of(args: &GrantArgs) -> String {
    grants(args).map(|grant| grant.to_string()).collect::<Vec<_>>().join(", ")
}

/// Creates or revokes a token.
pub(crate) async fn token(args: TokenArgs) -> Result<Exit> {
    let server = args.server.connect().await?;
    if let Some(id) = &args.revoke {
        server.ask(server.revoke_token(&args.user, id)).await?;
        return done(&args.server, &format!("revoked token {id} of user {}", args.user));
    }
    let made = server.ask(server.create_token(&args.user, args.lasts)).await?;
    if args.server.json {
        let (id, token, expires_at) = (made.id, Some(made.token), made.expires_at_micros);
        let document = TokenDocument { id, token, created_at: None, expires_at };
        write_line(&serde_json::to_string(&document)?)?;
        return Ok(Exit::Done);
    }
    // Only the token goes to standard output, so that `TOKEN=$(breccia token shop)` works.
    write_line(&made.token)?;
    eprintln!(
        "save this token: it is shown only once. To revoke it, run `breccia token {} --revoke {}`",
        args.user, made.id
    );
    Ok(Exit::Done)
}

/// Shows or sets the security mode.
pub(crate) async fn secure(args: SecureArgs) -> Result<Exit> {
    let server = args.server.connect().await?;
    let access = match args.access {
        Some(access) => {
            server.ask(server.secure(access)).await?;
            if access != AccessMode::Required {
                eprintln!(
                    "nodes that other machines can reach need --allow-remote at their next start"
                );
            }
            access.to_string()
        }
        None => server.ask(server.who_am_i()).await?.access,
    };
    if args.server.json {
        let document = AccessDocument { access, user: None, users: None };
        write_line(&serde_json::to_string(&document)?)?;
        return Ok(Exit::Done);
    }
    write_line(&meaning(&access))?;
    Ok(Exit::Done)
}

fn meaning(access: &str) -> String {
    let meaning = match access {
        "open" => "clients that do not sign in have full access",
        "mixed" => "permissions apply to signed-in users; all other clients have full access",
        "required" => "clients must sign in",
        _ => "this version of breccia does not recognize this mode",
    };
    format!("{access}: {meaning}")
}

/// Shows the user that this command is signed in as.
pub(crate) async fn whoami(args: ServerArgs) -> Result<Exit> {
    let server = args.connect().await?;
    let answer = server.ask(server.who_am_i()).await?;
    if args.json {
        let user = answer.user.map(UserDocument::try_from).transpose()?;
        let document = AccessDocument { access: answer.access, user, users: None };
        write_line(&serde_json::to_string(&document)?)?;
        return Ok(Exit::Done);
    }
    let Some(user) = answer.user else {
        write_line(&format!("not signed in; {}", meaning(&answer.access)))?;
        return Ok(Exit::Done);
    };
    let mut view = TableView::new(&["user", &user.name]);
    for grant in user.grants {
        view.row(["grant".to_owned(), Grant::try_from(grant)?.to_string()]);
    }
    write_line(&view.to_string())?;
    Ok(Exit::Done)
}

impl TryFrom<User> for UserDocument {
    type Error = RequestError;

    fn try_from(user: User) -> Result<Self, RequestError> {
        let grants = user.grants.into_iter().map(Grant::try_from).collect::<Result<_, _>>()?;
        let tokens = user.tokens.into_iter().map(|token| TokenDocument {
            id: token.id,
            token: None,
            created_at: Some(token.created_at_micros),
            expires_at: token.expires_at_micros,
        });
        let tokens = tokens.collect();
        Ok(Self {
            name: user.name,
            grants,
            tokens,
            has_password: user.has_password,
            is_disabled: user.is_disabled,
        })
    }
}

/// Prints a confirmation, or `{}` with `--json`.
pub(crate) fn done(server: &ServerArgs, said: &str) -> Result<Exit> {
    write_line(if server.json { "{}" } else { said })?;
    Ok(Exit::Done)
}

/// Prompts for a secret without echoing it. If standard input is not a terminal, reads one line
/// instead.
pub(crate) fn ask_secret(prompt: &str, twice: bool) -> Result<String> {
    if !io::stdin().is_terminal() {
        let mut line = String::new();
        io::stdin().read_line(&mut line)?;
        return Ok(line.trim_end_matches(['\r', '\n']).to_owned());
    }
    let terminal = Term::stderr();
    let ask = |prompt: &str| {
        terminal.write_str(prompt)?;
        terminal.read_secure_line()
    };
    let secret = ask(prompt)?;
    if twice && ask("Enter it again: ")? != secret {
        return Err(Failure::usage("the passwords do not match").into());
    }
    Ok(secret)
}
