//! The PostgreSQL protocol port. It accepts connections, and passes them and the node to
//! `breccia-postgres`.

mod server;

mod backend;
mod database;

mod catalogs;
mod locks;
mod objects;
mod revocation;
mod scram;
mod sizes;
mod temporary;

pub(crate) use catalogs::Catalogs;
pub(crate) use database::NodeDatabase;
pub use server::Server;
