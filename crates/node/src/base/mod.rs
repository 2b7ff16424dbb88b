//! The bottom layer: the cluster state, the context of a request, and the types that several
//! features exchange.

pub(crate) mod catalog;
pub(crate) mod context;
pub(crate) mod digest;
pub(crate) mod draws;
pub(crate) mod keys;
pub(crate) mod lease;
pub(crate) mod member_page;
pub(crate) mod meta;
pub(crate) mod names;
pub(crate) mod objects;
pub(crate) mod outcome;
pub(crate) mod reasons;
mod shared_cursor;
pub(crate) mod view;
