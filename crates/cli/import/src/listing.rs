//! Expands the arguments of an import into its files, and looks for signs that some are missing.

use std::collections::{BTreeMap, BTreeSet};

use breccia_command::exit::Failure;
use breccia_files::{Input, LakeFormat, LakeTable, Omission, Reason, finished_name};

use super::format::Format;
use super::omissions::{Omissions, Severity};
use super::replacement::read_summary;
use super::source::unreadable;
use super::{Import, rocksdb};

/// Returns the files of all arguments.
pub(super) fn list(import: &Import, omissions: &mut Omissions) -> Result<Vec<Input>, Failure> {
    let mut all = Vec::new();
    for argument in &import.files {
        let name = argument.to_string_lossy();
        let surveyed = breccia_files::survey(argument, import.s3.credentials());
        let listing = surveyed.map_err(|error| {
            rocksdb::mistaken_for_files(argument, &[]).unwrap_or_else(|| unreadable(&name, &error))
        })?;
        if let Some(table) = listing.lake_table.filter(|_| !import.sources.ignore_table_log) {
            return Err(reject_table(&table));
        }
        for omission in &listing.omissions {
            // Even a Parquet file without rows has a footer.
            if omission.reason == Reason::Empty && is_parquet_part(&omission.name) {
                omissions.note(&omission.name, Severity::Missing, &omission.to_string());
            } else if omission.reason == Reason::HiddenFile && is_rsync_copy(&omission.name) {
                let message = format!("skipped {}, which may be an unfinished copy", omission.name);
                omissions.note(&omission.name, Severity::Suspect, &message);
            } else if !omission.reason.is_routine() || may_have_rows(&omission.name) {
                omissions.note_omission(omission);
            }
        }
        let mut inputs = choose_data(listing.inputs, import.format, omissions);
        if import.format.is_none()
            && let Some(failure) = rocksdb::mistaken_for_files(argument, &inputs)
        {
            return Err(failure);
        }
        let is_unmarked = |it: &Input| it.relative.is_some() && it.is_part() && it.marker.is_none();
        if import.key.is_none() && !import.replace && inputs.iter().any(is_unmarked) {
            let message = format!("{name} has no file _SUCCESS, so the export may be incomplete");
            omissions.note(&name, Severity::Damaged, &message);
        }
        // A replacement compares the number of rows instead.
        if listing.is_whole_directory && !import.replace {
            note_lost_parts(&inputs, omissions);
        }
        all.append(&mut inputs);
    }
    for Input { name, .. } in all.iter().filter(|input| finished_name(&input.name).is_some()) {
        omissions.note(name, Severity::Missing, &format!("{name} is an unfinished copy"));
    }
    // This is only a suspicion, because copying a directory has the same effect.
    if import.replace
        && let Some(Input { name, .. }) = all.iter().find(|input| is_late_part(input))
    {
        let message =
            format!("{name} is newer than its file _SUCCESS, so its job may not have finished");
        omissions.note(name, Severity::Suspect, &message);
    }
    match all.iter().find(|input| all.len() > 1 && input.is_pipe()) {
        Some(pipe) => {
            Err(Failure::usage(format!("{} is a pipe, so it must be the only file", pipe.name)))
        }
        None => Ok(all),
    }
}

fn reject_table(LakeTable { directory, format }: &LakeTable) -> Failure {
    let (source, table) = match format {
        LakeFormat::Delta => ("delta", directory.as_str()),
        LakeFormat::Iceberg => ("iceberg", "CATALOG.DATABASE.TABLE"),
        LakeFormat::Hudi => ("hudi", directory.as_str()),
    };
    Failure::fix(format!(
        "{directory} is a table in the {format} format, whose files can contain deleted and \
         outdated rows: export its current rows to another directory, for example with \
         `spark.read.format({source:?}).load({table:?}).write.parquet(\"rows\")`, and import that; \
         if the files have only current rows, pass --ignore-table-log"
    ))
}

/// Whether a file that is not read is named like data, or like a part that is being written.
fn may_have_rows(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path);
    Format::named(name).is_some() || (name.starts_with(".part-") && !name.ends_with(".crc"))
}

/// Whether a hidden file is named like data that rsync is copying, such as `.a.csv.Xa81bc`.
fn is_rsync_copy(path: &str) -> bool {
    path.rsplit_once('.').is_some_and(|(rest, ending)| ending.len() == 6 && may_have_rows(rest))
}

/// Whether a file is named like data that is being written, or like Hive's part `000001_0`.
fn resembles_data(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path);
    match name.rsplit_once('.') {
        Some((rest, ending)) => matches!(ending, "part" | "partial" | "tmp") && may_have_rows(rest),
        None => name.split_once('_').is_some_and(|(task, _)| task.parse::<u32>().is_ok()),
    }
}

fn is_parquet_part(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path);
    name.starts_with("part-") && Format::named(name) == Some(Format::Parquet)
}

/// Keeps the files that have the extension of a format, if there are any. Directories and archives
/// often contain a description next to the data.
fn choose_data(inputs: Vec<Input>, given: Option<Format>, omissions: &mut Omissions) -> Vec<Input> {
    let (data, others): (Vec<_>, Vec<_>) = inputs.into_iter().partition(|input| {
        Format::named(&input.name).is_some_and(|named| given.is_none_or(|given| given == named))
    });
    if data.is_empty() {
        return others;
    }
    let stems: BTreeSet<_> = data.iter().map(|input| stem(&input.name)).collect();
    for other in others {
        if finished_name(&other.name).is_some_and(may_have_rows) {
            omissions.note_omission(&Omission { name: other.name, reason: Reason::UnfinishedCopy });
            continue;
        }
        // The checksum of a part that is read, or the same part in another format, adds no rows.
        let is_lost = other.is_part() && !stems.contains(stem(&other.name));
        let severity = if is_lost {
            Severity::Missing
        } else if resembles_data(&other.name) {
            Severity::Suspect
        } else {
            Severity::Skipped
        };
        let message = format!("skipped {}, because of its extension", other.name);
        omissions.note(&other.name, severity, &message);
    }
    data
}

/// Removes the extensions of a path. Spark's counter, as in `part-0.c001.csv`, is not one of them.
fn stem(mut path: &str) -> &str {
    while let Some((rest, extension)) = path.rsplit_once('.')
        && !extension.contains('/')
        && extension.trim_start_matches('c').parse::<u64>().is_err()
    {
        path = rest;
    }
    path
}

/// Compares the inputs with the files that `breccia export` has listed in their markers.
fn note_lost_parts(inputs: &[Input], omissions: &mut Omissions) {
    // The parts may have been compressed since.
    let stems: BTreeSet<_> = inputs.iter().map(|input| stem(&input.name)).collect();
    let markers = inputs.iter().filter_map(|input| input.marker.as_deref());
    let markers: BTreeMap<_, _> = markers.map(|marker| (&marker.name, marker)).collect();
    for marker in markers.into_values() {
        let directory = marker.name.trim_end_matches("_SUCCESS");
        let summary = read_summary(marker).unwrap_or_else(|problem| {
            omissions.note(&marker.name, Severity::Suspect, &problem);
            None
        });
        for file in summary.iter().filter(|it| it.rows > 0).flat_map(|summary| &summary.files) {
            let name = format!("{directory}{file}");
            if !stems.contains(stem(&name)) {
                let message = format!("{name} is a part of the export, but is missing");
                omissions.note(&name, Severity::Damaged, &message);
            }
        }
    }
}

/// Returns the number of rows in the inputs, if they are all the parts of one or more exports.
pub(super) fn exported_rows(inputs: &[Input]) -> Option<u64> {
    let mut parts = BTreeMap::new();
    for input in inputs {
        let marker = input.marker.as_deref().filter(|_| input.is_part())?;
        parts.entry(&marker.name).or_insert((marker, 0)).1 += 1;
    }
    let rows = parts.into_values().map(|(marker, count)| {
        read_summary(marker).ok()?.filter(|it| it.files.len() == count).map(|it| it.rows)
    });
    rows.sum()
}

fn is_late_part(input: &Input) -> bool {
    let marked_at = input.marker.as_ref().and_then(|marker| marker.modified_at());
    input.is_part() && marked_at.is_some() && input.modified_at() > marked_at
}
