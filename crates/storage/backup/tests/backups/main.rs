//! Tests of backups in a directory and in S3.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing, clippy::panic)]

mod cluster;
mod proxy;

mod attempts;
mod damage;
mod fixture;
mod pins;
mod pruning;
mod rereading;
mod s3;
mod uploads;
