//! Supplies a stage with the rows that an open transaction has written.

use breccia_postgres_values::{Error, Result};
pub(crate) use breccia_reader::overlay::{Overlay, row_of};
use breccia_types::kv::Row;
use breccia_types::table::PREVIOUS_SUFFIX;
use bytes::Bytes;

use crate::cut::StagePlan;
use crate::relation::Source;
use crate::view::View;

/// The keys of a stage that the shards must skip, in ascending order.
pub(crate) fn hidden_keys(overlay: &Overlay, stage: &StagePlan) -> Vec<Bytes> {
    overlay.within(stage.scan.table.id, &stage.keys).map(|(key, _)| key.clone()).collect()
}

/// The rows of [`hidden_keys`]. The caller must check the user's permissions first.
pub(crate) fn substitutes(overlay: &Overlay, stage: &StagePlan) -> Result<Vec<Row>> {
    let scan = &stage.scan;
    let table = &scan.table;
    let is_current = scan.view == View::Present && !table.name.ends_with(PREVIOUS_SUFFIX);
    let has_spilled = overlay.has_spilled(table.id);
    if !is_current && (has_spilled || overlay.affects(table.id, &stage.keys)) {
        return Err(Error::unsupported(
            "a table function or a previous copy over rows that the transaction has written",
        ));
    }
    let mut rows = Vec::new();
    let reads_values = scan.sources.iter().any(|source| *source != Source::Key);
    let reads_version = scan.sources.contains(&Source::Version);
    let mut written = overlay.within(table.id, &stage.keys);
    if reads_version && (has_spilled || written.any(|(_, buffered)| buffered.value.is_some())) {
        return Err(Error::unsupported("reading the _version of an uncommitted row"));
    }
    for (key, buffered) in overlay.within(table.id, &stage.keys) {
        if reads_values {
            buffered.check_schema(scan.typed.as_deref())?;
        }
        rows.extend(row_of(key, buffered.value.as_ref()));
    }
    Ok(rows)
}
