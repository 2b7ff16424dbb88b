//! The PostgreSQL protocol port. It accepts connections, and passes them and the node to
//! `breccia-postgres`.

mod server;

mod backend;
mod database;

mod catalogs;
mod locks;
mod revocation;

pub(crate) use catalogs::Catalogs;
pub(crate) use database::NodeDatabase;
pub use server::Server;
