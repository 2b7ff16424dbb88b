//! Tracks which nodes are alive and their addresses, from a static list or by gossip.
//!
//! Both implement the [`Membership`] trait, which publishes a changing [`View`]. The view is local
//! to one node: it may be out of date, and two nodes may disagree. Facts that need agreement, such
//! as the placement and which nodes are members, are in the meta shard.
//!
//! This crate is internal to Breccia. See "API stability" in `docs/rust.md`.

pub mod membership;
pub mod view;

pub mod gossip;
pub mod static_list;

mod table;

pub use gossip::{GossipConfig, GossipError, GossipMembership, GossipTiming, Sealing};
pub use membership::Membership;
pub use static_list::{Link, StaticConfig, StaticMembership};
pub use view::{Incarnation, Load, MEMBERS_MAX, Member, MemberState, NodeInfo, View};
