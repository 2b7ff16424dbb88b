//! GET and related commands, which return all or part of a value.

use std::ops::Range;

use breccia_store::StoredRow;
use breccia_types::strings::{ExpiryChange, StringReply, StringWrite};

use super::set::SetOptions;
use crate::arguments::Arguments;
use crate::bits::paged::Source;
use crate::command::{Command, Now, Parsed, ReadMany, read, read_part, write};
use crate::number::integer;
use crate::rows::{ApplyResult, Rows, Value};
use crate::table::{Spec, commands, parse};

pub(crate) const COMMANDS: &[Spec] = commands! { String
    "get" 2 [READ FAST] FIRST parse(get), "1.0.0" "O(1)" "Returns the value of a key.";
    "mget" -2 [READ FAST] ALL parse(mget), "1.0.0" "O(N)" "Returns the values of several keys.";
    "strlen" 2 [READ FAST] FIRST parse(strlen), "2.2.0" "O(1)" "Returns the length of a value.";
    "getrange" 4 [READ] FIRST parse(getrange), "2.4.0" "O(N)" "Returns part of a value.";
    "substr" 4 [READ] FIRST parse(getrange), "1.0.0" "O(N)" "Returns part of a value.";
    "getdel" 2 [WRITE FAST] FIRST parse(getdel),
        "6.2.0" "O(1)" "Returns the value of a key and deletes the key.";
    "getex" -2 [WRITE FAST] FIRST parse(getex),
        "6.2.0" "O(1)" "Returns the value of a key and changes its expiry.";
};

fn get(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    read(arguments.bytes(1), |row, _, reply| match row {
        Some(row) => reply.bulk(&row.value),
        None => reply.null(),
    })
}

fn mget(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    Ok(Command::ReadMany(ReadMany::Values { keys: arguments.bytes_from(1).collect() }))
}

fn strlen(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    read_part(arguments.bytes(1), |string, reply| {
        reply.count(string.map_or(0, Source::len));
        Ok(())
    })
}

fn getrange(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let (start, end) = (integer(arguments.get(2))?, integer(arguments.get(3))?);
    read_part(arguments.bytes(1), move |string, reply| {
        let string = string.unwrap_or(Source::Whole(&[]));
        reply.bulk(&string.read(&range(string.len(), start, end))?);
        Ok(())
    })
}

/// Returns the bytes from `start` to `end`, inclusive. Negative positions count from the end.
fn range(length: usize, start: i64, end: i64) -> Range<usize> {
    if start < 0 && end < 0 && start > end {
        return 0..0;
    }
    let signed = i64::try_from(length).unwrap_or(i64::MAX);
    let from_start = |position: i64| {
        let position = if position < 0 { position.saturating_add(signed) } else { position };
        usize::try_from(position.max(0)).unwrap_or(usize::MAX)
    };
    let end = from_start(end).saturating_add(1).min(length);
    from_start(start).min(end)..end
}

fn getdel(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    write(StringWrite::GetDelete { key: arguments.bytes(1) })
}

pub(crate) fn apply_getdel(rows: &mut Rows<'_, '_>, key: &[u8]) -> ApplyResult {
    let row = rows.get(key)?;
    if row.is_some() {
        rows.remove(key)?;
    }
    Ok(value_or_nil(row))
}

fn getex(arguments: Arguments<'_>, clock: &dyn Now) -> Parsed {
    let options = SetOptions::parse(arguments, 2, false)?;
    let expiry = match options.expiry {
        Some(moment) => ExpiryChange::To(moment.resolve("getex", clock)?),
        None if options.persist => ExpiryChange::default(),
        None => return get(arguments, clock),
    };
    write(StringWrite::GetExpire { key: arguments.bytes(1), expiry })
}

pub(crate) fn apply_getex(
    rows: &mut Rows<'_, '_>,
    key: &[u8],
    expiry: ExpiryChange,
) -> ApplyResult {
    let Some(row) = rows.get(key)? else {
        return Ok(StringReply::Nil);
    };
    let expires_at = rows.expiry(expiry, row.expires_at);
    if expires_at != row.expires_at {
        rows.set_expiry(key, Value::String(row.value.clone()), expires_at)?;
    }
    Ok(StringReply::Bulk(row.value))
}

fn value_or_nil(row: Option<StoredRow>) -> StringReply {
    row.map_or(StringReply::Nil, |row| StringReply::Bulk(row.value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_cut_as_redis_cuts_them() {
        for (start, end, part) in [
            (0, 3, "Hell"),
            (0, -1, "Hello World"),
            (-4, -1, "orld"),
            (5, 3, ""),
            (5, 5_000, " World"),
            (-5_000, 10_000, "Hello World"),
            (0, -100, "H"),
            (-1, -5, ""),
            (-1, i64::MIN, ""),
            (i64::MIN, i64::MIN, "H"),
            (i64::MAX, i64::MAX, ""),
        ] {
            assert_eq!(&"Hello World"[range(11, start, end)], part, "{start} {end}");
        }
        assert_eq!(range(0, 0, -1), 0..0);
    }
}
