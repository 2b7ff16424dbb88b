//! The methods of services that are disabled because they have crashed.

use serde::{Deserialize, Serialize};

/// The number of records that are kept. The oldest belong to builds that no longer run.
const RECORDS_MAX: usize = 1_024;

/// A method that nodes with a certain build of the program must not run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DisabledMethod {
    /// The full name of the service.
    pub service: String,
    /// The name of the method.
    pub method: String,
    /// The ID of the build in which the method crashed.
    pub build: String,
    /// The kind of crash, such as `stack overflow`.
    pub cause: String,
}

/// Adds a record, or removes it if `undo` is set.
pub(crate) fn change(all: &mut Vec<DisabledMethod>, record: DisabledMethod, undo: bool) {
    all.retain(|it| {
        (&it.service, &it.method, &it.build) != (&record.service, &record.method, &record.build)
    });
    all.extend((!undo).then_some(record));
    all.drain(..all.len().saturating_sub(RECORDS_MAX));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{decode, encode};

    #[test]
    fn each_build_has_one_record_of_a_method_in_a_stable_format() {
        let stored =
            b"\x01[{\"service\":\"a.B\",\"method\":\"C\",\"build\":\"1f\",\"cause\":\"abort\"}]";
        let mut all: Vec<DisabledMethod> = decode(stored).expect("decodes");
        let next = DisabledMethod { build: "2e".to_owned(), ..all[0].clone() };
        change(&mut all, next.clone(), false);
        change(&mut all, DisabledMethod { cause: "exit".to_owned(), ..next.clone() }, false);
        assert_eq!(all.len(), 2);
        change(&mut all, next, true);
        assert_eq!(encode(&all), stored[..]);
    }
}
