//! What the commands that move whole tables share: `import`, `export`, `backup restore` and
//! `table publish`.
//!
//! [`exported`] defines the formats of exports, and reads those of every release. [`upload`] writes
//! rows to a cluster, and [`replace`] stages and publishes the copy of a table that holds them.
//!
//! This crate is internal to Breccia. Its items can change in any release. See "API stability" in
//! `docs/rust.md`.

pub mod collection;
pub mod exported;
pub mod field;
pub mod s3;

pub mod index;
pub mod replace;
pub mod table;
pub mod upload;
