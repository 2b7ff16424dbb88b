//! Access control: users and their permissions, the keys of the cluster CA, and the audit log.

pub(crate) mod audit;
pub(crate) mod authorities;
pub(crate) mod identity;
pub(crate) mod key_exchange;
pub(crate) mod permission_sync;
pub(crate) mod scram;
pub(crate) mod sessions;
pub(crate) mod sign_in;
pub(crate) mod starting;
pub(crate) mod users;
