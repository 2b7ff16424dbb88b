//! The service `Access`.

use std::time::Duration;

use breccia_api::v1;
use breccia_api::v1::access_server::Access;
use breccia_api::v1::change_user_request::Change;
use breccia_types::access::TokenId;
use breccia_types::{Grant, RequestError, Timestamp};
use tonic::Request;

use super::{Answering, answer, wire};
use crate::http::app::App;

/// Tells and changes who may do what.
#[derive(Clone)]
pub(super) struct AccessService {
    app: App,
}

impl Access for AccessService {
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

impl AccessService {
    pub(super) const fn new(app: App) -> Self {
        Self { app }
    }

    fn who_am_i(self, _: Request<v1::WhoAmIRequest>) -> Answering<v1::WhoAmIResponse> {
        let user = self.app.node.signed_in().map(|user| v1::User::from(&user));
        let access = self.app.node.access_mode().to_string();
        Box::pin(async move { answer(Ok(v1::WhoAmIResponse { user, access })) })
    }

    fn users(self, _: Request<v1::UsersRequest>) -> Answering<v1::UsersResponse> {
        Box::pin(async move {
            answer(self.app.node.users().await.map(|users| v1::UsersResponse {
                access: self.app.node.access_mode().to_string(),
                users: users.iter().map(|user| v1::User::from(&**user)).collect(),
            }))
        })
    }

    fn change_user(
        self,
        request: Request<v1::ChangeUserRequest>,
    ) -> Answering<v1::ChangeUserResponse> {
        Box::pin(async move {
            answer(self.on_change(request.into_inner()).await.map(|()| v1::ChangeUserResponse {}))
        })
    }

    fn create_token(
        self,
        request: Request<v1::CreateTokenRequest>,
    ) -> Answering<v1::CreateTokenResponse> {
        Box::pin(async move {
            let v1::CreateTokenRequest { user, lasts_seconds } = request.into_inner();
            let lasts = lasts_seconds.map(Duration::from_secs);
            answer(self.app.node.create_token(&user, lasts).await.map(|made| {
                v1::CreateTokenResponse {
                    id: made.id.to_string(),
                    token: made.secret,
                    expires_at_micros: made.expires_at.map(Timestamp::as_micros),
                }
            }))
        })
    }

    fn secure(self, request: Request<v1::SecureRequest>) -> Answering<v1::SecureResponse> {
        Box::pin(async move { answer(self.on_secure(&request.into_inner().access).await) })
    }

    fn authority(self, _: Request<v1::AuthorityRequest>) -> Answering<v1::AuthorityResponse> {
        let told = self.app.node.cluster_keys().map(|keys| v1::AuthorityResponse {
            fingerprint: keys.agreed.signing.to_string(),
            certificates: keys.certificates,
            nodes_speak_tls: keys.agreed.is_required,
            is_rotating: keys.agreed.trusted.len() > 1,
        });
        Box::pin(async move { answer(Ok(told.unwrap_or_default())) })
    }

    fn rotate_authority(
        self,
        _: Request<v1::RotateAuthorityRequest>,
    ) -> Answering<v1::RotateAuthorityResponse> {
        Box::pin(async move {
            let begun = self.app.node.replace_cluster_keys().await;
            answer(begun.map(|()| v1::RotateAuthorityResponse {}))
        })
    }

    fn create_join_token(
        self,
        request: Request<v1::CreateJoinTokenRequest>,
    ) -> Answering<v1::CreateJoinTokenResponse> {
        Box::pin(async move {
            let lasts = Duration::from_secs(request.into_inner().lasts_seconds);
            let made = self.app.node.create_join_token(lasts).await;
            answer(made.map(|made| v1::CreateJoinTokenResponse {
                token: made.token,
                addresses: made.addresses,
                expires_at_micros: made.expires_at.as_micros(),
            }))
        })
    }

    async fn on_secure(&self, access: &str) -> Result<v1::SecureResponse, RequestError> {
        self.app.node.set_access_mode(access.parse()?).await?;
        Ok(v1::SecureResponse {})
    }

    async fn on_change(&self, request: v1::ChangeUserRequest) -> Result<(), RequestError> {
        let (node, name) = (&self.app.node, &request.name);
        match request.change.ok_or_else(|| wire::missing("change"))? {
            Change::Create(_) => node.create_user(name).await,
            Change::Remove(_) => node.remove_user(name).await,
            Change::Grant(grant) => node.set_grant(name, Grant::try_from(grant)?, true).await,
            Change::Revoke(grant) => node.set_grant(name, Grant::try_from(grant)?, false).await,
            Change::Password(password) => node.set_password(name, Some(password)).await,
            Change::RemovePassword(_) => node.set_password(name, None).await,
            Change::RevokeToken(id) => {
                let reason = "it is no token's id, which has 16 hexadecimal digits";
                let id = TokenId::parse(&id).ok_or_else(|| wire::invalid("token", reason))?;
                node.remove_token(name, id).await
            }
        }
    }
}
