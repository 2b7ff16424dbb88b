//! The grammar of roles and privileges.

use breccia_postgres_values::{Error, Result};

use super::tree::{Kind, Role};
use super::{OTHER_OBJECTS, cascades, eat_any, reject, relation_name, string};
use crate::statement::{Assignment, setting_change};
use crate::syntax::Parser;
use crate::syntax::ast::Name;

#[derive(Debug)]
pub(crate) enum RoleStatement {
    Create { name: String, options: Vec<RoleOption> },
    Alter { name: Role, options: Vec<RoleOption> },
    Drop { names: Vec<String>, if_exists: bool },
    Membership { groups: Vec<String>, members: Vec<Role>, is_granted: bool },
    Privileges(Privileges),
}

#[derive(Debug)]
pub(crate) enum RoleOption {
    Superuser(bool),
    Login(bool),
    Password(Option<String>),
    Groups(Vec<String>),
    Members(Vec<Role>, bool),
    /// `None` resets all settings.
    Setting(Option<Assignment>),
}

#[derive(Debug)]
pub(crate) struct Privileges {
    pub is_granted: bool,
    /// The names of the privileges, or only `all`.
    pub names: Vec<String>,
    pub kind: Kind,
    pub reach: Reach,
    pub grantees: Vec<Role>,
}

/// The objects that privileges are about.
#[derive(Debug)]
pub(crate) enum Reach {
    Named(Vec<Name>),
    /// Those that are in these schemas now.
    Present(Vec<String>),
    /// Those that will be created in these schemas, or else in the database.
    Future(Vec<String>),
}

impl RoleStatement {
    pub(crate) const fn tag(&self) -> &'static str {
        match self {
            Self::Create { .. } => "CREATE ROLE",
            Self::Alter { .. } => "ALTER ROLE",
            Self::Drop { .. } => "DROP ROLE",
            Self::Membership { is_granted: true, .. } => "GRANT ROLE",
            Self::Membership { .. } => "REVOKE ROLE",
            Self::Privileges(Privileges { reach: Reach::Future(_), .. }) => {
                "ALTER DEFAULT PRIVILEGES"
            }
            Self::Privileges(Privileges { is_granted: true, .. }) => "GRANT",
            Self::Privileges(_) => "REVOKE",
        }
    }
}

pub(super) fn role(parser: &mut Parser<'_>) -> Result<Role> {
    if eat_any(parser, &["current_user", "current_role", "session_user"]) {
        return Ok(None);
    }
    parser.eat("group");
    parser.identifier().map(Some)
}

/// Reads what follows `create`, `alter` or `drop`.
pub(super) fn definition(parser: &mut Parser<'_>, verb: &str) -> Result<RoleStatement> {
    if verb == "alter" && parser.eat("default privileges") {
        return default_privileges(parser);
    }
    let is_user = parser.advance() == "user";
    Ok(match verb {
        "create" => {
            let name = parser.identifier()?;
            let options = [RoleOption::Login(is_user)].into_iter().chain(options(parser)?);
            RoleStatement::Create { name, options: options.collect() }
        }
        "alter" => {
            let name = role(parser)?;
            reject(parser, "alter role", "in database,rename")?;
            let options = if matches!(parser.peek(), "set" | "reset") {
                vec![RoleOption::Setting(setting_change(parser)?)]
            } else {
                options(parser)?
            };
            RoleStatement::Alter { name, options }
        }
        _ => {
            let if_exists = parser.eat("if exists");
            RoleStatement::Drop { names: parser.list(Parser::identifier)?, if_exists }
        }
    })
}

fn options(parser: &mut Parser<'_>) -> Result<Vec<RoleOption>> {
    /// What holds for every role.
    const GIVEN: &[&str] = &[
        "inherit",
        "nocreatedb",
        "nocreaterole",
        "noreplication",
        "bypassrls",
        "nobypassrls",
        "connection limit - 1",
    ];
    parser.eat("with");
    let mut options = Vec::new();
    while parser.token().is_some() {
        if eat_any(parser, GIVEN) {
            continue;
        }
        reject(parser, "a role with", "createdb,createrole").map_err(|error| {
            error.with_hint(
                "Use SUPERUSER, or give the permission manage with `breccia user grant`.",
            )
        })?;
        reject(parser, "a role with", "admin,connection limit,noinherit,replication,valid until")?;
        let word = parser.peek();
        options.push(if eat_any(parser, &["superuser", "nosuperuser"]) {
            RoleOption::Superuser(word == "superuser")
        } else if eat_any(parser, &["login", "nologin"]) {
            RoleOption::Login(word == "login")
        } else if eat_any(parser, &["password", "encrypted password"]) {
            let text = if parser.eat("null") { None } else { Some(string(parser)?) };
            RoleOption::Password(text.filter(|text| !text.is_empty()))
        } else if eat_any(parser, &["in role", "in group"]) {
            RoleOption::Groups(parser.list(Parser::identifier)?)
        } else if eat_any(parser, &["role", "user", "add user", "drop user"]) {
            RoleOption::Members(parser.list(role)?, word != "drop")
        } else {
            return Err(parser.unexpected());
        });
    }
    Ok(options)
}

/// Reads what follows `grant` or `revoke`.
pub(super) fn grant(parser: &mut Parser<'_>, is_granted: bool) -> Result<RoleStatement> {
    reject(parser, "revoke", "admin option,grant option")?;
    let names = parser.list(privilege)?;
    if !parser.eat("on") {
        let members = grantees(parser, is_granted)?;
        return Ok(RoleStatement::Membership { groups: names, members, is_granted });
    }
    reject(parser, "a privilege on", OTHER_OBJECTS)?;
    let (kind, reach) = if parser.eat("all") {
        let kind = plural(parser)?;
        parser.expect("in schema")?;
        (kind, Reach::Present(parser.list(Parser::identifier)?))
    } else {
        let is_named = |kind: &Kind| {
            !matches!(parser.ahead(1), "to" | "from" | "," | ".") && parser.eat(kind.noun())
        };
        let kind = Kind::ALL.into_iter().find(is_named).unwrap_or(Kind::Table);
        (kind, Reach::Named(parser.list(relation_name)?))
    };
    let grantees = grantees(parser, is_granted)?;
    Ok(RoleStatement::Privileges(Privileges { is_granted, names, kind, reach, grantees }))
}

fn default_privileges(parser: &mut Parser<'_>) -> Result<RoleStatement> {
    let mut schemas = Vec::new();
    while !matches!(parser.peek(), "grant" | "revoke") {
        if eat_any(parser, &["for role", "for user"]) {
            parser.list(role)?;
        } else {
            parser.expect("in schema")?;
            schemas = parser.list(Parser::identifier)?;
        }
    }
    let is_granted = parser.advance() == "grant";
    let names = parser.list(privilege)?;
    parser.expect("on")?;
    let (kind, reach) = (plural(parser)?, Reach::Future(schemas));
    let grantees = grantees(parser, is_granted)?;
    Ok(RoleStatement::Privileges(Privileges { is_granted, names, kind, reach, grantees }))
}

fn plural(parser: &mut Parser<'_>) -> Result<Kind> {
    reject(parser, "a privilege on", "functions,procedures,routines,schemas,types")?;
    if parser.eat("tables") {
        return Ok(Kind::Table);
    }
    parser.expect("sequences").map(|()| Kind::Sequence)
}

fn privilege(parser: &mut Parser<'_>) -> Result<String> {
    let name = if parser.eat("all privileges") { "all".to_owned() } else { parser.label()? };
    if parser.peek() == "(" {
        return Err(Error::unsupported("a privilege on columns")
            .with_hint("Grant it on a materialized view that has only those columns."));
    }
    Ok(name)
}

fn grantees(parser: &mut Parser<'_>, is_granted: bool) -> Result<Vec<Role>> {
    parser.expect(if is_granted { "to" } else { "from" })?;
    let grantees = parser.list(role)?;
    parser.eat("with inherit true");
    reject(parser, "", "with grant option,with admin,with inherit,with set")?;
    if parser.eat("granted by") {
        role(parser)?;
    }
    // No privilege depends on another.
    cascades(parser);
    Ok(grantees)
}
