//! The keys of a cluster: what its nodes prove who they are by, and what clients know them by.
//!
//! Every node has the key of the cluster's certificate authority, and makes its own certificates
//! by it whenever it needs one. So none is kept, renewed or late, and whoever has the key is a
//! node of the cluster.

pub mod keyring;

pub mod invitation;
pub mod peers;

pub mod clients;
pub mod gossip;

mod authority;

pub use authority::KeyError;
pub use clients::ClientCertificate;
pub use gossip::GossipSeal;
pub use invitation::{Invitation, InvitationError};
pub use keyring::Keyring;
pub use peers::{PeerTls, describe};
