//! The gRPC service `Access`.

use std::time::Duration;

use breccia_api::v1;
use breccia_api::v1::access_server::Access;
use breccia_api::v1::change_user_request::Change;
use breccia_types::access::TokenId;
use breccia_types::{Grant, RequestError, Timestamp};
use tonic::Request;

use super::wire;
use crate::http::app::App;

type Result<T> = std::result::Result<T, RequestError>;

impl Access for App {
    methods! {
        who_am_i []: v1::WhoAmIRequest => v1::WhoAmIResponse,
        users [Admin]: v1::UsersRequest => v1::UsersResponse,
        change_user [Admin]: v1::ChangeUserRequest => v1::ChangeUserResponse,
        create_token [Admin]: v1::CreateTokenRequest => v1::CreateTokenResponse,
        secure [Admin]: v1::SecureRequest => v1::SecureResponse,
        authority []: v1::AuthorityRequest => v1::AuthorityResponse,
        rotate_authority [Admin]: v1::RotateAuthorityRequest => v1::RotateAuthorityResponse,
        create_join_token [Admin]: v1::CreateJoinTokenRequest => v1::CreateJoinTokenResponse,
    }
}

async fn who_am_i(app: App, _: Request<v1::WhoAmIRequest>) -> Result<v1::WhoAmIResponse> {
    let user = app.node.access().signed_in().map(|user| v1::User::from(&user));
    Ok(v1::WhoAmIResponse { user, access: app.node.access().access_mode().to_string() })
}

async fn users(app: App, _: Request<v1::UsersRequest>) -> Result<v1::UsersResponse> {
    let users =
        app.node.access().users().await?.iter().map(|user| v1::User::from(&**user)).collect();
    Ok(v1::UsersResponse { access: app.node.access().access_mode().to_string(), users })
}

async fn change_user(
    app: App,
    request: Request<v1::ChangeUserRequest>,
) -> Result<v1::ChangeUserResponse> {
    let request = request.into_inner();
    let (node, name) = (&app.node, &request.name);
    match request.change.ok_or_else(|| wire::missing("change"))? {
        Change::Create(_) => node.access().create_user(name).await,
        Change::Remove(_) => node.access().remove_user(name).await,
        Change::Grant(grant) => node.access().set_grant(name, Grant::try_from(grant)?, true).await,
        Change::Revoke(grant) => {
            node.access().set_grant(name, Grant::try_from(grant)?, false).await
        }
        Change::Password(password) => node.access().set_password(name, Some(password)).await,
        Change::RemovePassword(_) => node.access().set_password(name, None).await,
        Change::RevokeToken(id) => {
            let reason = "expected a token id of 16 hexadecimal digits";
            let id = TokenId::parse(&id).ok_or_else(|| wire::invalid("token", reason))?;
            node.access().remove_token(name, id).await
        }
    }?;
    Ok(v1::ChangeUserResponse {})
}

async fn create_token(
    app: App,
    request: Request<v1::CreateTokenRequest>,
) -> Result<v1::CreateTokenResponse> {
    let v1::CreateTokenRequest { user, lasts_seconds } = request.into_inner();
    let made =
        app.node.access().create_token(&user, lasts_seconds.map(Duration::from_secs)).await?;
    let expires_at_micros = made.expires_at.map(Timestamp::as_micros);
    Ok(v1::CreateTokenResponse { id: made.id.to_string(), token: made.secret, expires_at_micros })
}

async fn secure(app: App, request: Request<v1::SecureRequest>) -> Result<v1::SecureResponse> {
    app.node.access().set_access_mode(request.get_ref().access.parse()?).await?;
    Ok(v1::SecureResponse {})
}

async fn authority(app: App, _: Request<v1::AuthorityRequest>) -> Result<v1::AuthorityResponse> {
    let told = app.node.access().cluster_keys().map(|keys| v1::AuthorityResponse {
        fingerprint: keys.agreed.signing.to_string(),
        certificates: keys.certificates,
        nodes_speak_tls: keys.agreed.is_required,
        is_rotating: keys.agreed.trusted.len() > 1,
        certificate_expires_at_micros: None,
    });
    let own = breccia_node::Certificates::of(&app.node).first_to_expire();
    let certificate_expires_at_micros = own.map(|own| own.not_after.saturating_mul(1_000_000));
    Ok(v1::AuthorityResponse { certificate_expires_at_micros, ..told.unwrap_or_default() })
}

async fn rotate_authority(
    app: App,
    _: Request<v1::RotateAuthorityRequest>,
) -> Result<v1::RotateAuthorityResponse> {
    app.node.access().replace_cluster_keys().await.map(|()| v1::RotateAuthorityResponse {})
}

async fn create_join_token(
    app: App,
    request: Request<v1::CreateJoinTokenRequest>,
) -> Result<v1::CreateJoinTokenResponse> {
    let lasts = Duration::from_secs(request.get_ref().lasts_seconds);
    let made = app.node.access().create_join_token(lasts).await?;
    let (token, addresses) = (made.token, made.addresses);
    Ok(v1::CreateJoinTokenResponse {
        token,
        addresses,
        expires_at_micros: made.expires_at.as_micros(),
    })
}
