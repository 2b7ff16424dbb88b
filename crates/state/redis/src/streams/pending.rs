//! XACK and XPENDING.

use super::group::Group;
use super::id::{Id, Interval};
use super::stream::Stream;
use crate::arguments::Arguments;
use crate::collection::continue_if;
use crate::encoder::Encoder;
use crate::error::{ReplyError, shown};
use crate::number::integer;
use crate::rows::{Outcome, Rows};

pub(super) fn xack(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Outcome {
    let mut acknowledged = 0;
    if let Some((stream, mut group)) = find_group(rows, arguments)? {
        for id in arguments.from(3) {
            if let Some(pending) = group.pending(rows, Id::parse(id)?)? {
                group.release(rows, &pending)?;
                acknowledged += 1;
            }
        }
        if acknowledged > 0 {
            group.save(rows)?;
            stream.save(rows, "")?;
        }
    }
    reply.count(acknowledged);
    Ok(())
}

pub(super) fn xpending(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Outcome {
    match arguments.len() {
        3 => summarize(rows, &open_group(rows, arguments)?.1, reply),
        6..=9 => list(rows, arguments, reply),
        _ => Err(ReplyError::Syntax.into()),
    }
}

fn summarize(rows: &Rows<'_, '_>, group: &Group, reply: &mut Encoder) -> Outcome {
    reply.array(4);
    reply.count(group.backlog.count);
    if group.backlog.count == 0 {
        reply.null();
        reply.null();
        reply.null_array();
        return Ok(());
    }
    group.backlog.first.reply(reply);
    group.last_pending(rows)?.reply(reply);
    let mut consumers = group.consumers(rows)?;
    consumers.retain(|consumer| consumer.backlog.count > 0);
    reply.array(consumers.len());
    for consumer in consumers {
        reply.array(2);
        reply.bulk(&consumer.name);
        reply.bulk(consumer.backlog.count.to_string().as_bytes());
    }
    Ok(())
}

fn list(rows: &Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let (idle_ms_min, at) =
        if arguments.is(3, "IDLE") { (integer(arguments.get(4))?, 5) } else { (0, 3) };
    if arguments.len() < at + 3 {
        return Err(ReplyError::Syntax.into());
    }
    let count = usize::try_from(integer(arguments.get(at + 2))?).unwrap_or(0);
    let (start, end) = (Id::parse_start(arguments.get(at))?, Id::parse_end(arguments.get(at + 1))?);
    let (_, group) = open_group(rows, arguments)?;
    let backlog = match at + 3 < arguments.len() {
        true => group.consumer(rows, arguments.get(at + 3))?.map(|consumer| consumer.backlog),
        false => Some(group.backlog),
    };
    let (mut found, now_ms) = (Vec::new(), rows.now().as_millis());
    if let Some(backlog) = backlog.filter(|_| count > 0) {
        group.visit_pending(rows, backlog, Interval { start, end }, |pending| {
            if pending.idle_ms(now_ms) >= idle_ms_min {
                found.push(pending);
            }
            Ok(continue_if(found.len() < count))
        })?;
    }
    reply.array(found.len());
    for pending in found {
        reply.array(4);
        pending.id.reply(reply);
        reply.bulk(&pending.consumer);
        reply.integer(pending.idle_ms(now_ms));
        reply.integer(pending.deliveries);
    }
    Ok(())
}

/// Opens the stream and the group that the first two arguments name. Both must exist.
pub(super) fn open_group(
    rows: &Rows<'_, '_>,
    arguments: Arguments<'_>,
) -> Outcome<(Stream, Group)> {
    find_group(rows, arguments)?.ok_or_else(|| {
        let (key, name) = (shown(arguments.get(1)), shown(arguments.get(2)));
        let text = format!("NOGROUP No such key '{key}' or consumer group '{name}'");
        ReplyError::Message(text).into()
    })
}

fn find_group(rows: &Rows<'_, '_>, arguments: Arguments<'_>) -> Outcome<Option<(Stream, Group)>> {
    let Some(stream) = Stream::open(rows, arguments.bytes(1))? else { return Ok(None) };
    let group = Group::open(rows, &stream, arguments.get(2))?;
    Ok(group.map(|group| (stream, group)))
}
