//! The front ends of a node. Each decodes its protocol into the request types of `breccia-types`,
//! calls the node, and encodes the response.
//!
//! This crate is internal to Breccia. See "API stability" in `docs/rust.md`.

pub mod http;
#[cfg(feature = "sql")]
pub mod postgres;
pub mod resp;

pub mod status;

mod extensions;
mod sockets;
mod stream;
mod tls;

pub use extensions::Extensions;
pub use tls::{Certificate, CertificateError};
