//! The format of Breccia's backups, in a directory or in S3.
//!
//! A backup consists of the files of every shard, which this crate treats as opaque. All work
//! starts from a [`Repository`], which combines a [`Location`] with an optional [`Key`].
//!
//! To make a backup:
//!
//! 1. The coordinator calls [`Repository::begin`], and sends the [`Attempt`] to the nodes.
//! 2. Each node passes an [`Upload`] per shard to its [`Uploader`], and returns the [`Receipt`].
//! 3. The coordinator adds the receipts to a [`Completion`], and calls [`Repository::complete`].
//!
//! To read one, call [`Repository::open`] and use the [`Backup`]. [`Repository::prune`] applies a
//! [`Retention`]. `docs/internals/backups.md` specifies the format.
//!
//! This crate is internal to Breccia, and its items can change in any release.

mod error;
mod key;
mod location;
mod progress;
mod summary;

mod repository;

mod attempt;
mod throttle;
mod upload;

mod checking;
mod reading;

mod protection;
mod pruning;
mod retention;

mod done;
mod hashes;
mod layout;
mod limits;
mod list;
pub mod s3_retries;
mod store;

pub use attempt::{Attempt, Completion};
pub use error::{Damage, Error};
pub use key::Key;
pub use limits::{FORMAT, PIECE_BYTES_MAX, REREAD_WITHIN_BACKUPS};
pub use location::Location;
pub use progress::Progress;
pub use pruning::Pruned;
pub use reading::{Backup, FileSummary};
pub use repository::{Listing, Repository};
pub use retention::Retention;
pub use summary::{ShardSummary, Summary};
pub use upload::{Receipt, Upload, Uploader};
