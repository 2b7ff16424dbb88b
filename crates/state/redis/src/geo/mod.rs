//! The geo commands, which store positions as the scores of a sorted set.

mod point;

mod area;
mod query;
mod search;

#[cfg(test)]
mod tests;

use breccia_store::collection::{Kind, decode_score};

use self::point::{Point, Unit};
use self::query::Form::{Member, MemberReadOnly, Radius, RadiusReadOnly, Search, SearchStore};
use self::search::search;
use crate::arguments::{Arguments, Words};
use crate::collection::Collection;
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::rows::{Outcome, Rows};
use crate::sorted_sets;
use crate::table::{Spec, commands, execute};

pub(crate) const COMMANDS: &[Spec] = commands! { Geo
    "geoadd" -5 [WRITE DENY_OOM] FIRST execute(geoadd),
        "3.2.0" "O(N)" "Adds members with positions to a sorted set, or moves them.";
    "geopos" -2 [READ] FIRST execute(geopos), "3.2.0" "O(N)" "Returns the positions of members.";
    "geohash" -2 [READ] FIRST execute(geohash), "3.2.0" "O(N)" "Returns the geohashes of members.";
    "geodist" -4 [READ] FIRST execute(geodist),
        "3.2.0" "O(1)" "Returns the distance between two members.";
    "geosearch" -7 [READ] FIRST
        execute(|rows, words, reply| search(rows, words, reply, Search)),
        "6.2.0" "O(N) for N members near the area" "Returns the members in a circle or a box.";
    "geosearchstore" -8 [WRITE DENY_OOM] FIRST_TWO
        execute(|rows, words, reply| search(rows, words, reply, SearchStore)),
        "6.2.0" "O(N) for N members near the area" "Stores the members in a circle or a box.";
    "georadius" -6 [WRITE DENY_OOM MOVABLE_KEYS] FIRST_AND_GEO_STORE
        execute(|rows, words, reply| search(rows, words, reply, Radius)),
        "3.2.0" "O(N) for N members near the area" "Returns or stores the members near a position.";
    "georadius_ro" -6 [READ] FIRST
        execute(|rows, words, reply| search(rows, words, reply, RadiusReadOnly)),
        "3.2.10" "O(N) for N members near the area" "Returns the members near a position.";
    "georadiusbymember" -5 [WRITE DENY_OOM MOVABLE_KEYS] FIRST_AND_GEO_STORE
        execute(|rows, words, reply| search(rows, words, reply, Member)),
        "3.2.0" "O(N) for N members near the area" "Returns or stores the members near a member.";
    "georadiusbymember_ro" -5 [READ] FIRST
        execute(|rows, words, reply| search(rows, words, reply, MemberReadOnly)),
        "3.2.10" "O(N) for N members near the area" "Returns the members near a member.";
};

fn geoadd(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let is_option = |at: &usize| ["NX", "XX", "CH"].iter().any(|word| arguments.is(*at, word));
    let first = 2 + (2..arguments.len()).take_while(is_option).count();
    let has = |word| (2..first).any(|at| arguments.is(at, word));
    if !(arguments.len() - first).is_multiple_of(3) || has("NX") && has("XX") {
        return Err(ReplyError::Syntax.into());
    }
    let mut zadd: Vec<_> = arguments.bytes_from(0).take(first).collect();
    for at in (first..arguments.len()).step_by(3) {
        let score = Point::parse(arguments, at)?.score();
        zadd.extend([score.to_string().into(), arguments.bytes(at + 2)]);
    }
    sorted_sets::add(rows, Words::new(&zadd).arguments(), reply, false)
}

fn geopos(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let set = rows.open(arguments.bytes(1), Kind::SortedSet)?;
    reply.array(arguments.len() - 2);
    for name in arguments.from(2) {
        match position_of(rows, &set, name)? {
            Some(point) => point.reply(reply),
            None => reply.null_array(),
        }
    }
    Ok(())
}

fn geohash(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let set = rows.open(arguments.bytes(1), Kind::SortedSet)?;
    reply.array(arguments.len() - 2);
    for name in arguments.from(2) {
        reply.optional(position_of(rows, &set, name)?.map(Point::geohash).as_deref());
    }
    Ok(())
}

fn geodist(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let unit = match arguments.len() {
        4 => Unit::default(),
        5 => Unit::parse(arguments.get(4))?,
        _ => return Err(ReplyError::Syntax.into()),
    };
    let set = rows.open(arguments.bytes(1), Kind::SortedSet)?;
    let position = |at| position_of(rows, &set, arguments.get(at));
    match position(2)?.zip(position(3)?) {
        Some((from, to)) => unit.reply(reply, from.meters_to(to)),
        None => reply.null(),
    }
    Ok(())
}

fn position_of(rows: &Rows<'_, '_>, set: &Collection, name: &[u8]) -> Outcome<Option<Point>> {
    Ok(set.get(rows, name)?.map(|score| Point::from_score(decode_score(&score))))
}
