//! XGROUP: creates, changes and removes consumer groups and their consumers.

use breccia_store::collection::Kind;

use super::group::Group;
use super::id::Id;
use super::invalid_options;
use super::stream::Stream;
use crate::arguments::Arguments;
use crate::encoder::Encoder;
use crate::error::{ReplyError, shown};
use crate::number::integer;
use crate::rows::{Outcome, Rows, reject};

const NO_KEY: &str = "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE \
    you may want to use the MKSTREAM option to create an empty stream automatically.";

/// The options of CREATE and SETID.
#[derive(Debug, Default)]
struct Options {
    creates_stream: bool,
    entries_read: Option<i64>,
}

pub(super) fn create(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Outcome {
    let options = Options::parse(arguments, true)?;
    let mut collection = rows.open(arguments.bytes(2), Kind::Stream)?;
    if !collection.exists && !options.creates_stream {
        return reject(NO_KEY);
    }
    if arguments.len() > 8 {
        return Err(invalid_options(arguments));
    }
    let mut stream = Stream::of_or_new(rows, &mut collection)?;
    let id = if arguments.is(4, "$") { stream.state.last_id } else { Id::parse(arguments.get(4))? };
    if Group::open(rows, &stream, arguments.get(3))?.is_some() {
        return reject("BUSYGROUP Consumer Group name already exists");
    }
    let mut group = Group::create(&mut stream, arguments.bytes(3))?;
    (group.last_id, group.entries_read) = (id, options.entries_read);
    group.save(rows)?;
    reply.ok();
    stream.save(rows, "xgroup-create")
}

pub(super) fn set_id(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Outcome {
    let options = Options::parse(arguments, false)?;
    let stream = open_stream(rows, arguments)?;
    let mut group = named_group(rows, &stream, arguments.get(3))?;
    if arguments.len() > 7 {
        return Err(invalid_options(arguments));
    }
    group.last_id = match arguments.get(4) {
        b"$" => stream.state.last_id,
        id => Id::parse_bound(id, 0)?,
    };
    group.entries_read = options.entries_read;
    group.save(rows)?;
    stream.save(rows, "xgroup-setid")?;
    rows.signal_ready(Kind::Stream, arguments.get(2));
    reply.ok();
    Ok(())
}

pub(super) fn destroy(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Outcome {
    let mut stream = open_stream(rows, arguments)?;
    let group = Group::open(rows, &stream, arguments.get(3))?;
    reply.integer(i64::from(group.is_some()));
    if let Some(group) = group {
        group.destroy(rows, &mut stream)?;
        stream.save(rows, "xgroup-destroy")?;
        rows.signal_ready(Kind::Stream, arguments.get(2));
    }
    Ok(())
}

pub(super) fn create_consumer(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Outcome {
    let stream = open_stream(rows, arguments)?;
    let mut group = named_group(rows, &stream, arguments.get(3))?;
    let is_new = group.consumer(rows, arguments.get(4))?.is_none();
    if is_new {
        group.touch(rows, stream.key(), &arguments.bytes(4))?;
        group.save(rows)?;
        stream.save(rows, "")?;
    }
    reply.integer(i64::from(is_new));
    Ok(())
}

pub(super) fn delete_consumer(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Outcome {
    let stream = open_stream(rows, arguments)?;
    let mut group = named_group(rows, &stream, arguments.get(3))?;
    let consumer = group.consumer(rows, arguments.get(4))?;
    reply.count(consumer.as_ref().map_or(0, |consumer| consumer.backlog.count));
    if let Some(consumer) = consumer {
        group.delete_consumer(rows, &consumer)?;
        group.save(rows)?;
        stream.save(rows, "xgroup-delconsumer")?;
    }
    Ok(())
}

impl Options {
    fn parse(arguments: Arguments<'_>, is_create: bool) -> Outcome<Self> {
        let (mut options, mut at) = (Self::default(), 5);
        while at < arguments.len() {
            if is_create && arguments.is(at, "MKSTREAM") {
                options.creates_stream = true;
                at += 1;
            } else if at + 1 < arguments.len() && arguments.is(at, "ENTRIESREAD") {
                options.entries_read = match integer(arguments.get(at + 1))? {
                    -1 => None,
                    read @ 0.. => Some(read),
                    _ => return reject("ERR value for ENTRIESREAD must be positive or -1"),
                };
                at += 2;
            } else {
                return Err(invalid_options(arguments));
            }
        }
        Ok(options)
    }
}

fn open_stream(rows: &Rows<'_, '_>, arguments: Arguments<'_>) -> Outcome<Stream> {
    Stream::open(rows, arguments.bytes(2))?.map_or_else(|| reject(NO_KEY), Ok)
}

/// Opens a group that must exist, for XGROUP or XINFO.
pub(super) fn named_group(rows: &Rows<'_, '_>, stream: &Stream, name: &[u8]) -> Outcome<Group> {
    Group::open(rows, stream, name)?.ok_or_else(|| {
        let (name, key) = (shown(name), shown(stream.key()));
        let text = format!("NOGROUP No such consumer group '{name}' for key name '{key}'");
        ReplyError::Message(text).into()
    })
}
