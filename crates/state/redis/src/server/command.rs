//! COMMAND, which reports the command table to clients.

use breccia_types::Level;
use bytes::Bytes;

use super::help;
use crate::arguments::{Arguments, Words};
use crate::command::{Now, Parsed, answer};
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::glob;
use crate::table::{self, Run, Spec, commands, flags, parse};

pub(crate) const COMMANDS: &[Spec] = commands! { Server
    "command" -1 [LOADING STALE] NO_KEYS Run::Contain(all, SUBCOMMANDS),
        "2.8.13" "O(N)" "Describes the commands.";
};

const SUBCOMMANDS: &[Spec] = commands! { Server
    "command|count" 2 [LOADING STALE] NO_KEYS parse(count),
        "2.8.13" "O(1)" "Counts the commands.";
    "command|info" -2 [LOADING STALE] NO_KEYS parse(info),
        "2.8.13" "O(N)" "Returns the arity, flags and key positions of commands.";
    "command|docs" -2 [LOADING STALE] NO_KEYS parse(docs),
        "7.0.0" "O(N)" "Returns the documentation of commands.";
    "command|list" -2 [LOADING STALE] NO_KEYS parse(list),
        "7.0.0" "O(N)" "Lists the names of commands.";
    "command|getkeys" -4 [LOADING STALE] NO_KEYS parse(getkeys),
        "2.8.13" "O(N)" "Returns the keys of a command.";
    "command|help" 2 [LOADING STALE] NO_KEYS parse(help),
        "5.0.0" "O(1)" "Lists the subcommands.";
};

fn all(_: Arguments<'_>, clock: &dyn Now) -> Parsed {
    let level = clock.level();
    answer(move |reply| {
        reply.array(table::all_at(level).count());
        table::all_at(level).for_each(|spec| encode_info(reply, spec));
    })
}

fn count(_: Arguments<'_>, clock: &dyn Now) -> Parsed {
    let count = table::all_at(clock.level()).count();
    answer(move |reply| reply.count(count))
}

fn info(arguments: Arguments<'_>, clock: &dyn Now) -> Parsed {
    if arguments.len() == 2 {
        return all(arguments, clock);
    }
    let specs: Vec<_> = arguments.from(2).map(|name| named(name, clock.level())).collect();
    answer(move |reply| {
        reply.array(specs.len());
        specs.iter().for_each(|spec| match spec {
            Some(spec) => encode_info(reply, spec),
            None => reply.null(),
        });
    })
}

fn docs(arguments: Arguments<'_>, clock: &dyn Now) -> Parsed {
    let specs: Vec<_> = match arguments.len() {
        2 => table::all_at(clock.level()).collect(),
        _ => arguments.from(2).filter_map(|name| named(name, clock.level())).collect(),
    };
    answer(move |reply| encode_docs(reply, specs.len(), specs.into_iter()))
}

fn list(arguments: Arguments<'_>, clock: &dyn Now) -> Parsed {
    let all = table::all_at(clock.level())
        .flat_map(|spec| std::iter::once(spec).chain(spec.subcommands()));
    let wanted = arguments.get(4);
    let is_filter = |kind| arguments.is(2, "FILTERBY") && arguments.is(3, kind);
    let listed: Vec<_> = match arguments.len() {
        2 => all.collect(),
        5 if is_filter("MODULE") => Vec::new(),
        5 if is_filter("ACLCAT") => {
            let is_it = |category: &&str| category.as_bytes().get(1..) == Some(wanted);
            all.filter(|spec| spec.categories().iter().any(is_it)).collect()
        }
        5 if is_filter("PATTERN") => {
            all.filter(|spec| glob::matches(wanted, spec.name.as_bytes())).collect()
        }
        _ => return Err(ReplyError::Syntax),
    };
    answer(move |reply| {
        reply.array(listed.len());
        listed.iter().for_each(|spec| reply.bulk(spec.name.as_bytes()));
    })
}

fn getkeys(arguments: Arguments<'_>, clock: &dyn Now) -> Parsed {
    let words: Vec<_> = arguments.bytes_from(2).collect();
    let keys = keys_of(&words, clock.level())?;
    answer(move |reply| {
        reply.array(keys.len());
        keys.iter().for_each(|key| reply.bulk(key));
    })
}

/// The command of this name; of a subcommand `container|subcommand`.
fn named(name: &[u8], level: Level) -> Option<&'static Spec> {
    let mut parts = name.splitn(2, |byte| *byte == b'|');
    let spec = table::find_at(parts.next()?, level)?;
    match parts.next() {
        None => Some(spec),
        Some(sub) => spec.subcommand(sub),
    }
}

fn encode_info(encoder: &mut Encoder, spec: &Spec) {
    encoder.array(10);
    encoder.bulk(spec.name.as_bytes());
    encoder.integer(spec.arity);
    let names = spec.flags.names();
    encoder.set(names.clone().count());
    names.for_each(|name| encoder.simple(name));
    encoder.count(spec.keys.first);
    encoder.integer(spec.keys.last);
    encoder.count(spec.keys.step);
    let categories = spec.categories();
    encoder.set(categories.len());
    categories.iter().for_each(|category| encoder.simple(category));
    // Tips for clients that ask several nodes.
    encoder.array(0);
    encode_key_specification(encoder, spec);
    encoder.array(spec.subcommands().len());
    spec.subcommands().iter().for_each(|sub| encode_info(encoder, sub));
}

/// Encodes the positions of the keys as Redis 7's key specifications.
fn encode_key_specification(encoder: &mut Encoder, spec: &Spec) {
    let keys = spec.keys;
    if !keys.may_have() {
        return encoder.array(0);
    }
    let position = |at: usize| i64::try_from(at).unwrap_or(0);
    let first = position(keys.first);
    let start = |encoder: &mut Encoder| {
        encoder.map(3);
        encoder.bulk(b"flags");
        let is_read = spec.flags.has(flags::READ);
        let shown: &[&str] = if is_read { &["RO", "access"] } else { &["RW", "access", "update"] };
        encoder.set(shown.len());
        shown.iter().for_each(|flag| encoder.simple(flag));
        encoder.bulk(b"begin_search");
    };
    let has_further = keys.count_at > 0 || keys.keyword.is_some();
    encoder.array(usize::from(first > 0) + usize::from(has_further));
    if first > 0 {
        start(encoder);
        encode_search(encoder, "index", &[("index", first)]);
        encoder.bulk(b"find_keys");
        let last = if keys.last < 0 { keys.last } else { keys.last - first };
        let step = position(keys.step);
        encode_search(encoder, "range", &[("lastkey", last), ("keystep", step), ("limit", 0)]);
    }
    if keys.count_at > 0 {
        start(encoder);
        encode_search(encoder, "index", &[("index", position(keys.count_at))]);
        encoder.bulk(b"find_keys");
        encode_search(encoder, "keynum", &[("keynumidx", 0), ("firstkey", 1), ("keystep", 1)]);
    } else if has_further {
        // A client finds such keys with COMMAND GETKEYS.
        start(encoder);
        encode_search(encoder, "unknown", &[]);
        encoder.bulk(b"find_keys");
        encode_search(encoder, "unknown", &[]);
    }
}

fn encode_search(encoder: &mut Encoder, kind: &str, numbers: &[(&str, i64)]) {
    encoder.map(2);
    encoder.bulk(b"type");
    encoder.bulk(kind.as_bytes());
    encoder.bulk(b"spec");
    encoder.map(numbers.len());
    for (name, number) in numbers {
        encoder.bulk(name.as_bytes());
        encoder.integer(*number);
    }
}

fn encode_docs(encoder: &mut Encoder, count: usize, specs: impl Iterator<Item = &'static Spec>) {
    encoder.map(count);
    for spec in specs {
        encoder.bulk(spec.name.as_bytes());
        let has_subcommands = !spec.subcommands().is_empty();
        encoder.map(4 + usize::from(has_subcommands));
        for (name, text) in [
            ("summary", spec.summary),
            ("since", spec.since),
            ("group", spec.group.name()),
            ("complexity", spec.complexity),
        ] {
            encoder.bulk(name.as_bytes());
            encoder.bulk(text.as_bytes());
        }
        if has_subcommands {
            encoder.bulk(b"subcommands");
            encode_docs(encoder, spec.subcommands().len(), spec.subcommands().iter());
        }
    }
}

fn keys_of(words: &[Bytes], level: Level) -> Result<Vec<Bytes>, ReplyError> {
    let name = words.first().ok_or(ReplyError::InvalidCommand)?;
    let spec = table::find_at(name, level).ok_or(ReplyError::InvalidCommand)?;
    let spec = match words.get(1) {
        Some(word) if !spec.subcommands().is_empty() => {
            spec.subcommand(word).ok_or(ReplyError::InvalidCommand)?
        }
        _ => spec,
    };
    if !spec.keys.may_have() {
        return Err(ReplyError::NoKeyArguments);
    }
    if !spec.takes(words.len()) {
        return Err(ReplyError::InvalidArgumentCount);
    }
    let positions =
        spec.keys.positions(Words::new(words).arguments()).ok_or(ReplyError::InvalidArguments)?;
    Ok(positions.filter_map(|at| words.get(at).cloned()).collect())
}
