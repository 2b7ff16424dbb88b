//! A cluster's keys and certificates, with which nodes authenticate to each other and to clients.
//!
//! Every node has the private key of the cluster's certificate authority (CA), and issues its own
//! certificates whenever it needs them. Certificates therefore never need to be stored or renewed,
//! and any process that has the key can act as a node of the cluster.
//!
//! This crate is internal to Breccia. See "API stability" in `docs/rust.md`.

pub mod keyring;

pub mod invitation;
pub mod peers;
pub mod secret;

pub mod clients;
pub mod gossip;
pub mod session;

mod authority;

pub use authority::KeyError;
pub use clients::ClientCertificate;
pub use gossip::GossipSeal;
pub use invitation::{Invitation, InvitationError};
pub use keyring::Keyring;
pub use peers::{PeerTls, describe};
pub use secret::SharedSecret;
