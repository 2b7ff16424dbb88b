//! Faults: their kinds, how the next one is chosen, and how it is injected.

mod advice;
mod backup;
mod bad_code;
mod corrupt;
mod diagnosis;
mod drill;
mod fault;
mod hog;
mod inject;
mod lasting;
mod notes;
mod plan;
mod rows;
mod shards;

pub use self::advice::AdviceCounts;
pub use self::backup::BACKUP_ARGUMENTS;
pub(crate) use self::backup::output;
pub(crate) use self::corrupt::check_all;
pub(crate) use self::drill::Drill;
pub use self::fault::{Fault, UnknownFault};
pub use self::inject::{Happened, Patience, inject};
pub(crate) use self::plan::Incident;
pub use self::plan::{Drills, Planner, Step, Victim};
pub use self::rows::check_room;
use crate::retry;
