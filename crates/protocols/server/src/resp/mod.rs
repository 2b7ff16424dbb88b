//! The Redis protocol port. It accepts connections, and passes them and the node to
//! `breccia-redis`.

mod backend;
mod config;
mod server;

pub use breccia_redis::front::KeysOf;
pub use breccia_redis::front::metrics::{self, Metrics};
pub use breccia_redis::limits;
pub use config::Config;
pub use server::Server;
