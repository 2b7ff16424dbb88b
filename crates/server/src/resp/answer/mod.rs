//! Answers to what is asked of this node.

pub(crate) mod access;
pub(crate) mod acl;
pub(crate) mod cluster;
pub(crate) mod connection;
pub(crate) mod info;
pub(crate) mod keyspace;
pub(crate) mod read;
pub(crate) mod server;
pub(crate) mod tables;
