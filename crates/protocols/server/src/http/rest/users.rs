//! The REST routes for the caller's session, the list of users and the audit log.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::ConnectInfo;
use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use axum::response::IntoResponse;
use breccia_api::v1;
use breccia_node::inspect::AuditRecord;
use breccia_types::{Grant, RequestError, Right, Timestamp, User};
use serde::Serialize;

use super::extract::Params;
use super::problem::Problem;
use super::statistics::LimitParams;
use crate::http::access::session;
use crate::http::app::App;
use crate::http::listener::ClientAddress;
use crate::http::statistics;

#[derive(Debug, Serialize)]
pub(super) struct SessionBody {
    access: String,
    user: Option<String>,
    grants: Vec<String>,
    permissions: Vec<PermissionBody>,
}

/// A grant with its parts in separate fields.
#[derive(Debug, Serialize)]
struct PermissionBody {
    right: Right,
    #[serde(skip_serializing_if = "Option::is_none")]
    on: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    prefix: Option<String>,
}

impl From<&Grant> for PermissionBody {
    fn from(grant: &Grant) -> Self {
        Self { right: grant.right, on: grant.on.clone(), prefix: grant.prefix.clone() }
    }
}

pub(super) async fn session(app: App) -> Json<SessionBody> {
    let user = app.node.access().signed_in();
    Json(SessionBody {
        access: app.node.access().access_mode().to_string(),
        grants: user.as_ref().map(grants).unwrap_or_default(),
        permissions: user.iter().flat_map(User::all_grants).map(PermissionBody::from).collect(),
        user: user.map(|user| user.name),
    })
}

pub(super) async fn sign_in(app: App, headers: HeaderMap) -> Result<impl IntoResponse, Problem> {
    // A session that could begin another one would never expire.
    if !headers.contains_key(header::AUTHORIZATION) {
        let reason = "send a token, or a user name and a password, to begin a session".to_owned();
        return Err(RequestError::Unauthenticated { reason }.into());
    }
    let cookie = session::cookie(&app.node.access().begin_session(session::LASTS)?, session::LASTS);
    Ok(([(header::SET_COOKIE, cookie)], session(app).await))
}

#[derive(Debug, Serialize)]
struct SignedOutBody {}

/// The browser loses its cookie even if the cluster cannot record the end of the session.
pub(super) async fn sign_out(app: App, request: Parts) -> impl IntoResponse {
    let from = request.extensions.get().map(|ConnectInfo(ClientAddress(from))| *from);
    let ended = match session::secret_in_cookie(&request.headers) {
        Some(secret) => app.node.access().end_session(secret, from).await,
        None => Ok(()),
    };
    let body = ended.map(|()| Json(SignedOutBody {})).map_err(Problem::from);
    ([(header::SET_COOKIE, session::cookie("", Default::default()))], body)
}

#[derive(Debug, Serialize)]
pub(super) struct UsersBody {
    users: Vec<UserBody>,
    missing: Vec<v1::MissingPart>,
}

#[derive(Debug, Serialize)]
struct UserBody {
    name: String,
    grants: Vec<String>,
    has_password: bool,
    disabled: bool,
    tokens: Vec<TokenBody>,
}

#[derive(Debug, Serialize)]
struct TokenBody {
    id: String,
    created_at_micros: i64,
    expires_at_micros: Option<i64>,
    last_used_at_micros: Option<i64>,
}

pub(super) async fn list(app: App) -> Result<Json<UsersBody>, Problem> {
    let (users, uses) = (app.node.access().users().await?, app.node.access().token_uses().await?);
    let last_uses: BTreeMap<_, _> = uses.items.into_iter().collect();
    let users = users.iter().map(|user| {
        let tokens = user.tokens.iter().map(|token| TokenBody {
            id: token.id.to_string(),
            created_at_micros: token.created_at.as_micros(),
            expires_at_micros: token.expires_at.map(Timestamp::as_micros),
            last_used_at_micros: last_uses.get(&token.id.to_string()).copied(),
        });
        UserBody {
            name: user.name.clone(),
            grants: grants(user),
            has_password: user.password.is_some(),
            disabled: user.is_disabled,
            tokens: tokens.collect(),
        }
    });
    Ok(Json(UsersBody { users: users.collect(), missing: statistics::missing(uses.missing) }))
}

#[derive(Debug, Serialize)]
pub(super) struct AuditBody {
    records: Vec<AuditRecord>,
    missing: Vec<v1::MissingPart>,
}

pub(super) async fn audit(
    app: App,
    Params(params): Params<LimitParams>,
) -> Result<Json<AuditBody>, Problem> {
    let records = app.node.access().audit_records(statistics::limit(params.limit)?).await?;
    Ok(Json(AuditBody { records: records.items, missing: statistics::missing(records.missing) }))
}

fn grants(user: &User) -> Vec<String> {
    user.all_grants().map(ToString::to_string).collect()
}
