//! Managing users, permissions and the cluster's certificate authority (CA). The responses are the
//! messages of the gRPC service `Access`.

use std::time::Duration;

use breccia_api::v1;
use breccia_api::v1::change_user_request::{Change, Create, Remove};
use breccia_types::{AccessMode, Grant};

use crate::client::Client;
use crate::request::Request;
use crate::service::{Asks, Call, Repeats, Sets};

pub use breccia_api::v1::{
    AuthorityResponse, ChangeUserResponse, CreateJoinTokenResponse, CreateTokenResponse,
    RotateAuthorityResponse, SecureResponse, Token, User, UsersResponse, WhoAmIResponse,
};

/// A request `Q` with the response `A` that is always safe to retry.
type Question<Q, A> = Request<Call<Q, A, Repeats>>;
/// A change to a user. Repeating it has no further effect.
type UserChange = Request<Call<v1::ChangeUserRequest, ChangeUserResponse, Sets>>;

impl Client {
    /// Returns the user that this client is signed in as, with the user's permissions.
    pub fn who_am_i(&self) -> Question<v1::WhoAmIRequest, WhoAmIResponse> {
        Call::new(self, "/breccia.v1.Access/WhoAmI", None, v1::WhoAmIRequest {})
    }

    /// Lists all users, and reports whether users must sign in.
    pub fn users(&self) -> Question<v1::UsersRequest, UsersResponse> {
        Call::new(self, "/breccia.v1.Access/Users", None, v1::UsersRequest {})
    }

    /// Creates a user without any permissions.
    ///
    /// ```no_run
    /// # async fn example(client: breccia_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use breccia_client::{Grant, Right};
    ///
    /// client.create_user("shop").await?;
    /// let orders = Grant { right: Right::Read, on: Some("orders".into()), prefix: None };
    /// client.grant("shop", orders).await?;
    /// let token = client.create_token("shop", None).await?.token;
    /// let shop = breccia_client::Client::builder().token(token).connect(["10.0.0.1:7400"]).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn create_user(&self, name: &str) -> UserChange {
        self.change_user(name, Change::Create(Create {}))
    }

    /// Removes a user, who is signed out on all nodes.
    pub fn remove_user(&self, name: &str) -> UserChange {
        self.change_user(name, Change::Remove(Remove {}))
    }

    /// Grants a permission to a user.
    pub fn grant(&self, user: &str, grant: Grant) -> UserChange {
        self.change_user(user, Change::Grant(grant.into()))
    }

    /// Revokes a permission, which must be specified exactly as it was granted.
    pub fn revoke(&self, user: &str, grant: Grant) -> UserChange {
        self.change_user(user, Change::Revoke(grant.into()))
    }

    /// Sets a user's password, replacing any previous one.
    pub fn set_password(&self, user: &str, password: String) -> UserChange {
        self.change_user(user, Change::Password(password))
    }

    /// Removes a user's password, which disables password sign-in. Tokens still work.
    pub fn remove_password(&self, user: &str) -> UserChange {
        self.change_user(user, Change::RemovePassword(Remove {}))
    }

    /// Creates a token for a user that expires after `lasts`, or never if that is `None`. The
    /// token's secret is returned only in this response.
    pub fn create_token(
        &self,
        user: &str,
        lasts: Option<Duration>,
    ) -> Request<Call<v1::CreateTokenRequest, CreateTokenResponse, Asks>> {
        let lasts_seconds = lasts.map(|lasts| lasts.as_secs());
        let message = v1::CreateTokenRequest { user: user.to_owned(), lasts_seconds };
        Call::new(self, "/breccia.v1.Access/CreateToken", None, message)
    }

    /// Revokes the user's token with this id.
    pub fn revoke_token(&self, user: &str, id: &str) -> UserChange {
        self.change_user(user, Change::RevokeToken(id.to_owned()))
    }

    /// Sets whether users must sign in.
    pub fn secure(
        &self,
        mode: AccessMode,
    ) -> Request<Call<v1::SecureRequest, SecureResponse, Sets>> {
        let message = v1::SecureRequest { access: mode.to_string() };
        Call::new(self, "/breccia.v1.Access/Secure", None, message)
    }

    /// Describes the cluster's certificate authority, without its private keys.
    pub fn authority(&self) -> Question<v1::AuthorityRequest, AuthorityResponse> {
        Call::new(self, "/breccia.v1.Access/Authority", None, v1::AuthorityRequest {})
    }

    /// Starts to replace the cluster's certificate authority. [`Client::authority`] shows when the
    /// rotation has finished.
    pub fn rotate_authority(
        &self,
    ) -> Request<Call<v1::RotateAuthorityRequest, RotateAuthorityResponse, Asks>> {
        Call::new(self, "/breccia.v1.Access/RotateAuthority", None, v1::RotateAuthorityRequest {})
    }

    /// Creates a token with which new nodes can join the cluster. The token expires after `lasts`.
    pub fn create_join_token(
        &self,
        lasts: Duration,
    ) -> Question<v1::CreateJoinTokenRequest, CreateJoinTokenResponse> {
        let message = v1::CreateJoinTokenRequest { lasts_seconds: lasts.as_secs() };
        Call::new(self, "/breccia.v1.Access/CreateJoinToken", None, message)
    }

    fn change_user(&self, name: &str, change: Change) -> UserChange {
        let message = v1::ChangeUserRequest { name: name.to_owned(), change: Some(change) };
        Call::new(self, "/breccia.v1.Access/ChangeUser", None, message)
    }
}
