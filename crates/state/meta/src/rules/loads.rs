//! The loads into a staged copy that have begun, but have not finished.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The maximum length of the name of a load.
pub const LOAD_NAME_BYTES_MAX: usize = 256;
/// The maximum number of unfinished loads of one copy whose names are kept.
const LOADS_MAX: usize = 1_000;
/// Stands for the loads beyond [`LOADS_MAX`], of which it is never known whether they finish.
const UNTRACKED: &str = "further loads, too many to track";

/// A step of a load into a staged copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LoadStep {
    /// A load begins.
    BeginPart,
    /// A load begins, in the logs of older versions.
    BeginWhole,
    /// A load has reached the end of its source.
    Finish,
}

/// The unfinished loads of one staged copy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnfinishedLoads {
    /// The names of the loads. A load that is repeated has the same name.
    pub names: BTreeSet<String>,
    /// Nothing reads this field, but the stored record has it.
    is_incomplete: bool,
}

impl UnfinishedLoads {
    pub(super) fn record(&mut self, name: String, step: LoadStep) {
        if step == LoadStep::Finish {
            self.names.remove(&name);
            self.is_incomplete = false;
            return;
        }
        let has_room = self.names.len() < LOADS_MAX || self.names.contains(&name);
        self.names.insert(if has_room { name } else { UNTRACKED.to_owned() });
        self.is_incomplete |= step == LoadStep::BeginWhole;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::RulesRecord;

    #[test]
    fn a_load_beyond_the_limit_is_not_forgotten() {
        let mut loads = UnfinishedLoads::default();
        for number in 0..2 * LOADS_MAX {
            loads.record(number.to_string(), LoadStep::BeginPart);
        }
        for number in 0..LOADS_MAX {
            loads.record(number.to_string(), LoadStep::Finish);
        }
        assert_eq!(Vec::from_iter(loads.names), [UNTRACKED]);
    }

    #[test]
    fn the_record_has_a_stable_format_and_is_unchanged_without_loads() {
        let released = r#""wanted":{"revision":0,"retired":[],"feeds":{}},"installed":0,"switches":{},"returning":{},"staged_at":{}"#;
        for loads in ["", r#","loads":{"16":{"names":["a"],"is_incomplete":true}}"#] {
            let json = format!("{{{released}{loads}}}");
            let record: RulesRecord = serde_json::from_str(&json).expect("decodes");
            assert_eq!(serde_json::to_string(&record).expect("encodes"), json);
        }
    }
}
