//! The files that the command line imports and exports, wherever they are stored.
//!
//! [`list`] expands a path, a directory, a glob pattern or an S3 URL into [`Input`]s, including the
//! entries of ZIP archives. [`parquet`] and [`workbook`] read the binary formats, and a [`Target`]
//! receives the parts of an export. All functions block, and nodes use none of them.
//!
//! This crate is internal to Breccia. Its items can change in any release. See "API stability" in
//! `docs/rust.md`.

mod archive;
mod blob;
mod input;
pub mod parquet;
mod s3;
mod target;
pub mod workbook;

pub use blob::Blob;
pub use input::{Input, Opened, directories, list};
pub use s3::Credentials;
pub use target::{Part, Target};
