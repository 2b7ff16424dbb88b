//! Scans and random members, which hashes, sets and sorted sets have in common.

use breccia_store::collection::{Item, Kind, decode_score};

use crate::arguments::Arguments;
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::glob;
use crate::keys::keyspace::{ScanPage, cursor};
use crate::number::{format_double, integer};
use crate::rows::{Outcome, Rows, reject};

/// HSCAN, SSCAN and ZSCAN.
pub(crate) fn scan(
    rows: &Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
    kind: Kind,
) -> Outcome {
    let start = cursor(arguments.get(2))?;
    let collection = rows.open(arguments.bytes(1), kind)?;
    // Redis does not check the options for a missing key.
    let options_at = if collection.exists { 3 } else { arguments.len() };
    let page = ScanPage::parse(start, arguments, options_at)?;
    if page.kind.is_some() {
        return Err(ReplyError::Syntax.into());
    }
    let (mut items, next) = collection.page(rows, start, page.count.min(usize::MAX - 1))?;
    if let Some(pattern) = &page.pattern {
        let steps = items.iter().map(|item| item.name.len().saturating_mul(pattern.len()) / 16);
        rows.charge(steps.fold(0, usize::saturating_add))?;
        items.retain(|item| glob::matches(pattern, &item.name));
    }
    reply.array(2);
    reply.bulk(next.to_string().as_bytes());
    reply.array(items.len() * if kind == Kind::Set { 1 } else { 2 });
    for Item { name, value } in items {
        reply.bulk(&name);
        match kind {
            Kind::Hash => reply.bulk(&value),
            Kind::SortedSet => reply.bulk(format_double(decode_score(&value)).as_bytes()),
            _ => {}
        }
    }
    Ok(())
}

/// HRANDFIELD, SRANDMEMBER and ZRANDMEMBER. A negative count allows repetitions.
pub(crate) fn random(
    rows: &Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
    kind: Kind,
) -> Outcome {
    if arguments.len() == 2 {
        let collection = rows.open(arguments.bytes(1), kind)?;
        let item = (!collection.is_empty()).then(|| collection.random(rows)).transpose()?;
        reply.optional(item.as_ref().map(|item| item.name.as_ref()));
        return Ok(());
    }
    let (count, with_values) = parse_count(arguments, kind)?;
    let collection = rows.open(arguments.bytes(1), kind)?;
    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    let items = if count >= 0 || collection.is_empty() {
        collection.sample(rows, wanted)?
    } else {
        rows.charge_work(wanted)?;
        let all = (wanted >= collection.len()).then(|| collection.members(rows)).transpose()?;
        let draw = |_| match all.as_ref().and_then(|all| all.get(rows.random_below(all.len()))) {
            Some(item) => rows.charge(item.name.len() + item.value.len()).map(|()| item.clone()),
            None => collection.random(rows),
        };
        (0..wanted).map(draw).collect::<Outcome<_>>()?
    };
    encode_items(reply, &items, kind, with_values);
    Ok(())
}

/// Parses the count, and whether values or scores are wanted.
fn parse_count(arguments: Arguments<'_>, kind: Kind) -> Outcome<(i64, bool)> {
    if kind == Kind::Set && arguments.len() > 3 {
        return Err(ReplyError::Syntax.into());
    }
    let count = integer(arguments.get(2))?;
    if count == i64::MIN {
        return reject(
            "ERR value is out of range, value must between -9223372036854775807 and \
             9223372036854775807",
        );
    }
    let option = if kind == Kind::Hash { "WITHVALUES" } else { "WITHSCORES" };
    match arguments.len() {
        3 => Ok((count, false)),
        4 if !arguments.is(3, option) => Err(ReplyError::Syntax.into()),
        4 if count.abs() > i64::MAX / 2 => reject("ERR value is out of range"),
        4 => Ok((count, true)),
        _ => Err(ReplyError::Syntax.into()),
    }
}

/// Encodes an array of members, or of pairs of members and their values or scores.
pub(crate) fn encode_items(reply: &mut Encoder, items: &[Item], kind: Kind, with_values: bool) {
    if !with_values {
        return reply.bulks(items.iter().map(|item| &item.name));
    }
    reply.pairs(items.len());
    for Item { name, value } in items {
        reply.pair();
        reply.bulk(name);
        if kind == Kind::Hash { reply.bulk(value) } else { reply.double(decode_score(value)) }
    }
}
