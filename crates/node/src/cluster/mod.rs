//! The node as a member of a cluster: bootstrapping, joining, cluster state, placement and
//! upgrades.

pub(crate) mod admission;
pub(crate) mod alone;
pub(crate) mod clocks;
pub(crate) mod connections;
pub(crate) mod control;
pub(crate) mod discovery;
mod disk_monitor;
pub(crate) mod driver;
pub(crate) mod formation;
pub(crate) mod founding;
pub(crate) mod join;
pub(crate) mod leaders;
mod leases;
mod markers;
pub(crate) mod members;
pub(crate) mod membership;
pub(crate) mod missed;
pub(crate) mod operating;
pub(crate) mod probe;
pub(crate) mod replica_health;
pub(crate) mod route_table;
mod start;
pub(crate) mod stopping;
mod tasks;
pub mod upgrade;

pub(crate) use start::{Handle, Options, Starting};
pub(crate) use tasks::run;
