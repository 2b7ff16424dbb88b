//! The files that the command line imports and exports, wherever they are stored.
//!
//! [`survey`] expands a path, a directory, a glob pattern or an S3 URL into [`Input`]s, including
//! entries of ZIP archives. [`parquet`] and [`workbook`] read the binary formats, and a [`Target`]
//! receives the parts of an export. All functions block, and nodes use none of them.
//!
//! This crate is internal to Breccia. Its items can change in any release. See "API stability" in
//! `docs/rust.md`.

mod archive;
mod blob;
mod input;
mod lake;
mod listing;
mod omission;
pub mod parquet;
mod s3;
mod target;
pub mod workbook;

pub use blob::Blob;
pub use input::{Input, Opened};
pub use lake::{LakeFormat, LakeTable};
pub use listing::{
    Directories, Listing, directories, finished_name, list, survey, survey_directories,
};
pub use omission::{Omission, Reason};
pub use s3::Credentials;
pub use target::{Part, Target};
