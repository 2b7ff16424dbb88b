//! The commands that do not run a node. Each module defines the arguments of its commands and runs
//! them.

pub(crate) mod access;
pub(crate) mod backup;
pub(crate) mod balance;
pub(crate) mod bench;
pub(crate) mod calls;
pub(crate) mod cert;
pub(crate) mod changes;
pub(crate) mod check;
pub(crate) mod cluster;
pub(crate) mod compact;
pub(crate) mod completions;
pub(crate) mod connections;
pub(crate) mod export;
pub(crate) mod function;
pub(crate) mod index;
pub(crate) mod login;
pub(crate) mod maintenance;
pub(crate) mod manual;
pub(crate) mod new;
pub(crate) mod operate;
pub(crate) mod plan;
pub(crate) mod probe;
pub(crate) mod recover;
pub(crate) mod reduce;
pub(crate) mod rows;
pub(crate) mod scan;
pub(crate) mod service;
pub(crate) mod slow;
pub(crate) mod split;
pub(crate) mod sql;
pub(crate) mod stats;
pub(crate) mod step_down;
pub(crate) mod table;
pub(crate) mod upgrade;
