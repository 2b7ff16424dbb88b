//! Who may do what, for admins. The answers are the messages of the service `Access`.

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

/// A question with the answer `A`.
type Question<Q, A> = Request<Call<Q, A, Repeats>>;
/// A change of a user. Made again it changes nothing.
type UserChange = Request<Call<v1::ChangeUserRequest, ChangeUserResponse, Sets>>;

impl Client {
    /// Who this client is to the cluster, and what it may do.
    pub fn who_am_i(&self) -> Question<v1::WhoAmIRequest, WhoAmIResponse> {
        Call::new(self, "/breccia.v1.Access/WhoAmI", None, v1::WhoAmIRequest {})
    }

    /// All users, and whether they must sign in.
    pub fn users(&self) -> Question<v1::UsersRequest, UsersResponse> {
        Call::new(self, "/breccia.v1.Access/Users", None, v1::UsersRequest {})
    }

    /// Adds a user, who may do nothing yet.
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

    /// Forgets a user, who is signed out everywhere.
    pub fn remove_user(&self, name: &str) -> UserChange {
        self.change_user(name, Change::Remove(Remove {}))
    }

    /// Gives a user a right.
    pub fn grant(&self, user: &str, grant: Grant) -> UserChange {
        self.change_user(user, Change::Grant(grant.into()))
    }

    /// Takes a right away, named as it was given.
    pub fn revoke(&self, user: &str, grant: Grant) -> UserChange {
        self.change_user(user, Change::Revoke(grant.into()))
    }

    /// Lets a user sign in with this password, and with no other.
    pub fn set_password(&self, user: &str, password: String) -> UserChange {
        self.change_user(user, Change::Password(password))
    }

    /// Lets a user sign in with no password.
    pub fn remove_password(&self, user: &str) -> UserChange {
        self.change_user(user, Change::RemovePassword(Remove {}))
    }

    /// Makes a token for a user. Only this answer has it.
    pub fn create_token(
        &self,
        user: &str,
        lasts: Option<Duration>,
    ) -> Request<Call<v1::CreateTokenRequest, CreateTokenResponse, Asks>> {
        let lasts_seconds = lasts.map(|lasts| lasts.as_secs());
        let message = v1::CreateTokenRequest { user: user.to_owned(), lasts_seconds };
        Call::new(self, "/breccia.v1.Access/CreateToken", None, message)
    }

    /// Ends a token of a user, named by its id.
    pub fn revoke_token(&self, user: &str, id: &str) -> UserChange {
        self.change_user(user, Change::RevokeToken(id.to_owned()))
    }

    /// Says whether users must sign in.
    pub fn secure(
        &self,
        mode: AccessMode,
    ) -> Request<Call<v1::SecureRequest, SecureResponse, Sets>> {
        let message = v1::SecureRequest { access: mode.to_string() };
        Call::new(self, "/breccia.v1.Access/Secure", None, message)
    }

    /// The certificate authority of the cluster, without its secrets.
    pub fn authority(&self) -> Question<v1::AuthorityRequest, AuthorityResponse> {
        Call::new(self, "/breccia.v1.Access/Authority", None, v1::AuthorityRequest {})
    }

    /// Begins to replace it; [`Client::authority`] tells when that is done.
    pub fn rotate_authority(
        &self,
    ) -> Request<Call<v1::RotateAuthorityRequest, RotateAuthorityResponse, Asks>> {
        Call::new(self, "/breccia.v1.Access/RotateAuthority", None, v1::RotateAuthorityRequest {})
    }

    /// Makes all that new nodes need to join, for a while.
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
