//! Faults: their kinds, how the next one is chosen, and how it is injected.

mod backup;
mod fault;
mod hog;
mod inject;
mod notes;
mod plan;
mod rows;

pub use self::backup::BACKUP_ARGUMENTS;
pub use self::fault::{Fault, UnknownFault};
pub use self::inject::{Happened, Patience, inject};
pub use self::plan::{Planner, Step, Victim};
pub use self::rows::check_room;
