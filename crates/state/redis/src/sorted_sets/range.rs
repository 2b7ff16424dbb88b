//! The commands on ranges of a sorted set: by rank, by score, or by name among equal scores.

use breccia_store::collection::{Item, Kind};
use breccia_types::kv::Direction;

use super::open;
use crate::arguments::Arguments;
use crate::collection::Collection;
use crate::collection::order::{END, Span, Window, score_bound};
use crate::collection::ties::bound_at;
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::number::{index_range, integer};
use crate::rows::{Outcome, Rows, reject};
use crate::sampling::encode_items;
use crate::sets::store_members;
use crate::table::{Spec, commands, execute};

use self::By::{Name, Rank, Score};
use Direction::{Forward, Reverse};

pub(crate) const COMMANDS: &[Spec] = commands! { SortedSet
    "zrange" -4 [READ] FIRST execute(|rows, words, reply| show(rows, words, reply, None)),
        "1.2.0" "O(log(N)+M)" "Returns the members in a range of ranks, scores or names.";
    "zrevrange" -4 [READ] FIRST
        execute(|rows, words, reply| show(rows, words, reply, Some((Rank, Reverse)))),
        "1.2.0" "O(log(N)+M)" "Returns the members in a range of ranks, from the highest score.";
    "zrangebyscore" -4 [READ] FIRST
        execute(|rows, words, reply| show(rows, words, reply, Some((Score, Forward)))),
        "1.0.5" "O(log(N)+M)" "Returns the members in a range of scores.";
    "zrevrangebyscore" -4 [READ] FIRST
        execute(|rows, words, reply| show(rows, words, reply, Some((Score, Reverse)))),
        "2.2.0" "O(log(N)+M)" "Returns the members in a range of scores, in reverse order.";
    "zrangebylex" -4 [READ] FIRST
        execute(|rows, words, reply| show(rows, words, reply, Some((Name, Forward)))),
        "2.8.9" "O(log(N)+M)" "Returns the members in a range of names.";
    "zrevrangebylex" -4 [READ] FIRST
        execute(|rows, words, reply| show(rows, words, reply, Some((Name, Reverse)))),
        "2.8.9" "O(log(N)+M)" "Returns the members in a range of names, in reverse order.";
    "zrangestore" -5 [WRITE DENY_OOM] FIRST_TWO execute(zrangestore),
        "6.2.0" "O(log(N)+M)" "Stores the members in a range of ranks, scores or names.";
    "zcount" 4 [READ FAST] FIRST execute(|rows, words, reply| count(rows, words, reply, Score)),
        "2.0.0" "O(log(N))" "Counts the members in a range of scores.";
    "zlexcount" 4 [READ FAST] FIRST execute(|rows, words, reply| count(rows, words, reply, Name)),
        "2.8.9" "O(log(N))" "Counts the members in a range of names.";
    "zremrangebyrank" 4 [WRITE BLIND] FIRST
        execute(|rows, words, reply| remove(rows, words, reply, Rank, "zremrangebyrank")),
        "2.0.0" "O(log(N)+M)" "Removes the members in a range of ranks.";
    "zremrangebyscore" 4 [WRITE] FIRST
        execute(|rows, words, reply| remove(rows, words, reply, Score, "zremrangebyscore")),
        "1.2.0" "O(log(N)+M)" "Removes the members in a range of scores.";
    "zremrangebylex" 4 [WRITE] FIRST
        execute(|rows, words, reply| remove(rows, words, reply, Name, "zremrangebylex")),
        "2.8.9" "O(log(N)+M)" "Removes the members in a range of names.";
};

/// What the bounds of a range refer to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Name,
}

/// The parsed bounds of a range.
#[derive(Debug)]
enum Bounds<'a> {
    Ranks(i64, i64),
    Scores(Span),
    Names(NameBound<'a>, NameBound<'a>),
}

#[derive(Debug, Clone, Copy)]
enum NameBound<'a> {
    Lowest,
    /// Just below a name.
    Below(&'a [u8]),
    /// Just above a name.
    Above(&'a [u8]),
    Highest,
}

/// A range with the options of ZRANGE.
#[derive(Debug)]
struct Query<'a> {
    bounds: Bounds<'a>,
    window: Window,
    with_scores: bool,
}

const EVERYTHING: Window = Window { direction: Forward, skip: 0, take: usize::MAX };

impl<'a> Bounds<'a> {
    fn parse(by: By, min: &'a [u8], max: &'a [u8]) -> Outcome<Self> {
        match by {
            Rank => Ok(Self::Ranks(integer(min)?, integer(max)?)),
            Score => match parse_score(min, false).zip(parse_score(max, true)) {
                Some((lower, upper)) => Ok(Self::Scores(Span { lower, upper })),
                None => reject("ERR min or max is not a float"),
            },
            Name => match parse_name(min, false).zip(parse_name(max, true)) {
                Some((lower, upper)) => Ok(Self::Names(lower, upper)),
                None => reject("ERR min or max not valid string range item"),
            },
        }
    }

    /// The members of a set within the bounds and the window. Ranks replace the window's numbers.
    fn select(
        &self,
        rows: &Rows<'_, '_>,
        set: &Collection,
        mut window: Window,
    ) -> Outcome<Vec<Item>> {
        if let Self::Ranks(start, stop) = *self {
            let ranks = index_range(start, stop, set.len());
            (window.skip, window.take) = (ranks.start, ranks.len());
        }
        set.range(rows, &self.span(rows, set)?, window)
    }

    fn span(&self, rows: &Rows<'_, '_>, set: &Collection) -> Outcome<Span> {
        let (lower, upper) = match self {
            Self::Ranks(..) => return Ok(Span::all()),
            Self::Scores(span) => return Ok(span.clone()),
            Self::Names(lower, upper) => (*lower, *upper),
        };
        let score_at = |direction| -> Outcome<_> {
            let end = set.range(rows, &Span::all(), Window { direction, skip: 0, take: 1 })?.pop();
            Ok(end.unwrap_or_default().value)
        };
        let score = score_at(Forward)?;
        if score == score_at(Reverse)? {
            return Ok(Span { lower: lower.key(rows, &score), upper: upper.key(rows, &score) });
        }
        // With different scores, the range is the first run of members whose names are within it.
        let items = set.range(rows, &Span::all(), EVERYTHING)?;
        let mut run = items.iter().skip_while(|item| !lower.is_below(&item.name)).peekable();
        let key = |item: Option<&Item>| {
            item.map_or(END.to_vec(), |it| bound_at(rows, &it.value, &it.name))
        };
        let first = key(run.peek().copied());
        Ok(Span { lower: first, upper: key(run.find(|item| upper.is_below(&item.name))) })
    }
}

impl NameBound<'_> {
    /// The order key of the bound among members that all have this score.
    fn key(self, rows: &Rows<'_, '_>, score: &[u8]) -> Vec<u8> {
        match self {
            Self::Lowest => Vec::new(),
            Self::Below(name) => bound_at(rows, score, name),
            Self::Above(name) => [bound_at(rows, score, name), vec![0]].concat(),
            Self::Highest => END.to_vec(),
        }
    }

    fn is_below(self, name: &[u8]) -> bool {
        match self {
            Self::Lowest => true,
            Self::Below(bound) => bound <= name,
            Self::Above(bound) => bound < name,
            Self::Highest => false,
        }
    }
}

/// Parses a bound such as `1.5` or `(1.5`. As in Redis, an empty number is 0.
fn parse_score(text: &[u8], is_max: bool) -> Option<Vec<u8>> {
    let number = text.strip_prefix(b"(");
    let is_exclusive = number.is_some();
    let score = match std::str::from_utf8(number.unwrap_or(text)).ok()? {
        "" => 0.0,
        number => number.trim_ascii_start().parse::<f64>().ok().filter(|score| !score.is_nan())?,
    };
    Some(score_bound(score, is_max != is_exclusive))
}

fn parse_name(text: &[u8], is_max: bool) -> Option<NameBound<'_>> {
    match text {
        b"-" => Some(NameBound::Lowest),
        b"+" => Some(NameBound::Highest),
        [first @ (b'[' | b'('), name @ ..] if is_max == (*first == b'[') => {
            Some(NameBound::Above(name))
        }
        [b'[' | b'(', name @ ..] => Some(NameBound::Below(name)),
        _ => None,
    }
}

impl<'a> Query<'a> {
    /// Parses the bounds at `first` and the options after them. The older commands fix the kind of
    /// the bounds and the direction.
    fn parse(
        arguments: Arguments<'a>,
        first: usize,
        fixed: Option<(By, Direction)>,
    ) -> Outcome<Self> {
        let (mut by, mut direction) = fixed.unzip();
        let (mut with_scores, mut offset, mut limit) = (false, 0, -1);
        let mut at = first + 2;
        while at < arguments.len() {
            let is = |word| arguments.is(at, word);
            if is("WITHSCORES") && first == 2 {
                with_scores = true;
            } else if is("LIMIT") && at + 2 < arguments.len() {
                (offset, limit) =
                    (integer(arguments.get(at + 1))?, integer(arguments.get(at + 2))?);
                at += 2;
            } else if is("REV") && direction.is_none() {
                direction = Some(Reverse);
            } else if (is("BYSCORE") || is("BYLEX")) && by.is_none() {
                by = Some(if is("BYLEX") { Name } else { Score });
            } else {
                return Err(ReplyError::Syntax.into());
            }
            at += 1;
        }
        let (by, direction) = (by.unwrap_or(Rank), direction.unwrap_or(Forward));
        if by == Rank && limit != -1 {
            return reject(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or \
                 BYLEX",
            );
        }
        if by == Name && with_scores {
            return reject("ERR syntax error, WITHSCORES not supported in combination with BYLEX");
        }
        let (min, max) = if by != Rank && direction == Reverse {
            (first + 1, first)
        } else {
            (first, first + 1)
        };
        let bounds = Bounds::parse(by, arguments.get(min), arguments.get(max))?;
        // A negative offset selects nothing, and a negative limit everything.
        let [skip, take] = [offset, limit].map(|it| usize::try_from(it).unwrap_or(usize::MAX));
        Ok(Self { bounds, window: Window { direction, skip, take }, with_scores })
    }
}

fn show(
    rows: &Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
    fixed: Option<(By, Direction)>,
) -> Outcome {
    let query = Query::parse(arguments, 2, fixed)?;
    let items = query.bounds.select(rows, &open(rows, arguments)?, query.window)?;
    encode_items(reply, &items, Kind::SortedSet, query.with_scores);
    Ok(())
}

fn zrangestore(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let query = Query::parse(arguments, 3, None)?;
    let source = rows.open(arguments.bytes(2), Kind::SortedSet)?;
    let items = query.bounds.select(rows, &source, query.window)?;
    let target = Collection::empty(arguments.bytes(1), Kind::SortedSet);
    store_members(rows, target, items, "zrangestore").map(|stored| reply.count(stored))
}

fn count(rows: &Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder, by: By) -> Outcome {
    let bounds = Bounds::parse(by, arguments.get(2), arguments.get(3))?;
    let set = open(rows, arguments)?;
    set.count_within(rows, &bounds.span(rows, &set)?).map(|count| reply.count(count))
}

fn remove(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
    by: By,
    event: &str,
) -> Outcome {
    let bounds = Bounds::parse(by, arguments.get(2), arguments.get(3))?;
    let mut set = open(rows, arguments)?;
    let before = set.len();
    let is_everything = match &bounds {
        Bounds::Ranks(start, stop) => index_range(*start, *stop, before).len() == before,
        _ => set.is_within(&bounds.span(rows, &set)?),
    };
    if is_everything {
        set.clear(rows)?;
    } else {
        let items = bounds.select(rows, &set, EVERYTHING)?;
        set.remove_all(rows, &items)?;
    }
    reply.count(before - set.len());
    rows.save(set, event)
}
