//! PFADD, PFCOUNT and PFMERGE, whose sketches estimate the number of distinct elements.

mod dense;
mod estimate;
pub(crate) mod hash;
pub mod sketch;
mod sparse;

use breccia_types::strings::{StringReply, StringWrite};
use bytes::Bytes;

use crate::arguments::Arguments;
use crate::command::{Command, Now, Parsed, ReadMany, write};
use crate::rows::{ApplyResult, Rows};
use crate::table::{Spec, commands, parse};

pub(crate) const COMMANDS: &[Spec] = commands! { Hyperloglog
    "pfadd" -2 [WRITE DENY_OOM FAST] FIRST parse(pfadd),
        "2.8.9" "O(1)" "Adds elements to a HyperLogLog.";
    "pfcount" -2 [READ] ALL parse(pfcount),
        "2.8.9" "O(1)" "Estimates the number of distinct elements in a union of HyperLogLogs.";
    "pfmerge" -2 [WRITE DENY_OOM] ALL parse(pfmerge),
        "2.8.9" "O(N)" "Merges HyperLogLogs that are in the same slot.";
};

fn pfadd(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let (key, elements) = (arguments.bytes(1), arguments.bytes_from(2).collect());
    write(StringWrite::SketchAdd { key, elements })
}

pub(crate) fn apply_pfadd(rows: &mut Rows<'_, '_>, key: &[u8], elements: &[Bytes]) -> ApplyResult {
    let row = rows.get(key)?;
    let existing = row.as_ref().map(|row| row.value.as_ref());
    let Some(changed) = sketch::add(existing, elements)? else {
        return Ok(StringReply::Integer(0));
    };
    rows.put_as("pfadd", key, &changed, row.and_then(|row| row.expires_at))?;
    Ok(StringReply::Integer(1))
}

fn pfcount(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    Ok(Command::ReadMany(ReadMany::Distinct { keys: arguments.bytes_from(1).collect() }))
}

fn pfmerge(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let (destination, sources) = (arguments.bytes(1), arguments.bytes_from(2).collect());
    write(StringWrite::SketchMerge { destination, sources })
}

pub(crate) fn apply_pfmerge(
    rows: &mut Rows<'_, '_>,
    destination: &[u8],
    sources: &[Bytes],
) -> ApplyResult {
    let row = rows.get(destination)?;
    // Only one source is in memory at a time, because a value that is not a sketch may be large.
    let mut merger = sketch::Merger::new(row.as_ref().map(|row| row.value.as_ref()))?;
    for source in sources {
        if let Some(source) = rows.get(source)? {
            merger.include(&source.value)?;
        }
    }
    let union = merger.finish()?;
    rows.put_as("pfadd", destination, &union, row.and_then(|row| row.expires_at))?;
    Ok(StringReply::Ok)
}
