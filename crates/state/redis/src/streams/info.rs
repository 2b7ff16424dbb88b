//! XINFO: describes a stream, its groups and their consumers.

use breccia_types::kv::Direction;

use super::group::Group;
use super::id::Interval;
use super::manage::named_group;
use super::stream::{Entry, Stream};
use super::{count_or_all, invalid_options};
use crate::arguments::Arguments;
use crate::encoder::Encoder;
use crate::number::integer;
use crate::rows::{Outcome, Rows, reject};

/// The length of each list of entries in the FULL form, unless COUNT is given.
const DEFAULT_COUNT: usize = 10;
/// The number of entries in a node of Redis's radix tree, from which its size is estimated.
const ENTRIES_PER_NODE: usize = 100;

pub(super) fn stream(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Outcome {
    let stream = open(rows, arguments)?;
    let count = match arguments.len() {
        3 => return summarize(rows, &stream, reply),
        4 if arguments.is(3, "FULL") => DEFAULT_COUNT,
        6 if arguments.is(3, "FULL") && arguments.is(4, "COUNT") => {
            let count = integer(arguments.get(5))?;
            if count < 0 { DEFAULT_COUNT } else { count_or_all(count) }
        }
        _ => return Err(invalid_options(arguments)),
    };
    reply.map(9);
    describe_counters(&stream, reply);
    reply.bulk(b"entries");
    Entry::reply_all(&stream.entries(rows, Interval::ALL, Direction::Forward, count)?, reply);
    let groups = Group::all(rows, &stream)?;
    reply.bulk(b"groups");
    reply.array(groups.len());
    for group in groups {
        reply.map(7);
        reply.bulk(b"name");
        reply.bulk(&group.name);
        describe_progress(&stream, &group, reply);
        describe_pending(rows, &group, count, reply)?;
        describe_consumers(rows, &group, count, reply)?;
    }
    Ok(())
}

pub(super) fn groups(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Outcome {
    let stream = open(rows, arguments)?;
    let groups = Group::all(rows, &stream)?;
    reply.array(groups.len());
    for group in groups {
        reply.map(6);
        reply.bulk(b"name");
        reply.bulk(&group.name);
        reply.bulk(b"consumers");
        reply.count(group.consumer_count);
        reply.bulk(b"pending");
        reply.count(group.backlog.count);
        describe_progress(&stream, &group, reply);
    }
    Ok(())
}

pub(super) fn consumers(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Outcome {
    let stream = open(rows, arguments)?;
    let consumers = named_group(rows, &stream, arguments.get(3))?.consumers(rows)?;
    reply.array(consumers.len());
    for consumer in consumers {
        reply.map(3);
        reply.bulk(b"name");
        reply.bulk(&consumer.name);
        reply.bulk(b"pending");
        reply.count(consumer.backlog.count);
        reply.bulk(b"idle");
        reply.integer(rows.now().as_millis().saturating_sub(consumer.seen_at_ms).max(0));
    }
    Ok(())
}

fn open(rows: &Rows<'_, '_>, arguments: Arguments<'_>) -> Outcome<Stream> {
    Stream::open(rows, arguments.bytes(2))?.map_or_else(|| reject("ERR no such key"), Ok)
}

fn summarize(rows: &Rows<'_, '_>, stream: &Stream, reply: &mut Encoder) -> Outcome {
    reply.map(10);
    describe_counters(stream, reply);
    reply.bulk(b"groups");
    reply.count(stream.state.groups);
    for (name, id) in [("first-entry", stream.first_entry), ("last-entry", stream.last_entry)] {
        reply.bulk(name.as_bytes());
        match stream.entry(rows, id)? {
            Some(entry) => entry.reply(reply),
            None => reply.null(),
        }
    }
    Ok(())
}

/// Appends the seven pairs with which both forms of XINFO STREAM start.
fn describe_counters(stream: &Stream, reply: &mut Encoder) {
    let nodes = stream.length.div_ceil(ENTRIES_PER_NODE);
    reply.bulk(b"length");
    reply.count(stream.length);
    reply.bulk(b"radix-tree-keys");
    reply.count(nodes);
    reply.bulk(b"radix-tree-nodes");
    reply.count(nodes + 1);
    reply.bulk(b"last-generated-id");
    stream.state.last_id.reply(reply);
    reply.bulk(b"max-deleted-entry-id");
    stream.state.max_deleted_id.reply(reply);
    reply.bulk(b"entries-added");
    reply.integer(stream.state.entries_added);
    reply.bulk(b"recorded-first-entry-id");
    stream.first_entry.reply(reply);
}

/// Appends the three pairs that say how far a group has read.
fn describe_progress(stream: &Stream, group: &Group, reply: &mut Encoder) {
    reply.bulk(b"last-delivered-id");
    group.last_id.reply(reply);
    for (name, number) in [("entries-read", group.entries_read), ("lag", group.lag(stream))] {
        reply.bulk(name.as_bytes());
        match number {
            Some(number) => reply.integer(number),
            None => reply.null(),
        }
    }
}

/// Appends the two pairs for the pending entries of a group.
fn describe_pending(
    rows: &Rows<'_, '_>,
    group: &Group,
    count: usize,
    reply: &mut Encoder,
) -> Outcome {
    let listed = group.list_pending(rows, group.backlog, Interval::ALL, count)?;
    reply.bulk(b"pel-count");
    reply.count(group.backlog.count);
    reply.bulk(b"pending");
    reply.array(listed.len());
    for pending in listed {
        reply.array(4);
        pending.id.reply(reply);
        reply.bulk(&pending.consumer);
        reply.integer(pending.delivered_at_ms);
        reply.integer(pending.deliveries);
    }
    Ok(())
}

/// Appends the pair for the consumers of a group.
fn describe_consumers(
    rows: &Rows<'_, '_>,
    group: &Group,
    count: usize,
    reply: &mut Encoder,
) -> Outcome {
    let consumers = group.consumers(rows)?;
    reply.bulk(b"consumers");
    reply.array(consumers.len());
    for consumer in consumers {
        let listed = group.list_pending(rows, consumer.backlog, Interval::ALL, count)?;
        reply.map(4);
        reply.bulk(b"name");
        reply.bulk(&consumer.name);
        reply.bulk(b"seen-time");
        reply.integer(consumer.seen_at_ms);
        reply.bulk(b"pel-count");
        reply.count(consumer.backlog.count);
        reply.bulk(b"pending");
        reply.array(listed.len());
        for pending in listed {
            reply.array(3);
            pending.id.reply(reply);
            reply.integer(pending.delivered_at_ms);
            reply.integer(pending.deliveries);
        }
    }
    Ok(())
}
