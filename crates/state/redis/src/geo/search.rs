//! Finds the members in an area, and returns or stores them.

use breccia_store::collection::{Kind, decode_score};
use breccia_types::kv::Direction;
use bytes::Bytes;

use super::area::Area;
use super::point::{Point, truncate};
use super::query::{Form, Query};
use crate::arguments::Arguments;
use crate::collection::Collection;
use crate::collection::order::{Span, Window, score_bound};
use crate::collection::ties::bound_at;
use crate::encoder::Encoder;
use crate::limits::SMALL_MEMBERS_MAX;
use crate::rows::{Outcome, Rows};
use crate::sets::store_members;
use crate::sorted_sets::scored;

/// The members that are read at a time. A small set never needs a second page.
const PAGE: Window = Window { direction: Direction::Forward, skip: 0, take: 2 * SMALL_MEMBERS_MAX };
/// The work of finding the start of a range of scores.
const SEEK_WORK: usize = 4;

/// A member in the area.
struct Match {
    name: Bytes,
    score: f64,
    meters: f64,
}

pub(super) fn search(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
    form: Form,
) -> Outcome {
    let (source, event) =
        if form == Form::SearchStore { (2, "geosearchstore") } else { (1, "georadiusstore") };
    let set = rows.open(arguments.bytes(source), Kind::SortedSet)?;
    let (query, area) = Query::parse(rows, &set, arguments, form)?;
    let mut matches = find(rows, &set, area, query.count.filter(|_| query.takes_any))?;
    let takes_nearest = query.count.is_some() && !query.takes_any;
    // The sort is stable, so that every build orders equal distances alike.
    match query.order.or(takes_nearest.then_some(Direction::Forward)) {
        Some(Direction::Forward) => matches.sort_by(|a, b| a.meters.total_cmp(&b.meters)),
        Some(Direction::Reverse) => matches.sort_by(|a, b| b.meters.total_cmp(&a.meters)),
        None => {}
    }
    matches.truncate(query.count.unwrap_or(usize::MAX));
    let Some(destination) = query.destination.clone() else {
        reply.array(matches.len());
        matches.iter().for_each(|found| found.reply(reply, &query));
        return Ok(());
    };
    let item = |Match { name, score, meters }| {
        scored(name, if query.stores_distance { meters / query.unit.meters } else { score })
    };
    let target = Collection::empty(destination, Kind::SortedSet);
    reply.count(store_members(rows, target, matches.into_iter().map(item).collect(), event)?);
    Ok(())
}

/// The members in an area in the order of their scores, or only the first `count` of them.
fn find(
    rows: &Rows<'_, '_>,
    set: &Collection,
    area: Area,
    count: Option<usize>,
) -> Outcome<Vec<Match>> {
    let (cover, mut matches) = (area.cover(), Vec::new());
    rows.charge_work(cover.len() * SEEK_WORK)?;
    for scores in cover {
        let [lower, upper] = [scores.start, scores.end].map(|end| score_bound(end as f64, false));
        let mut next = Some(lower);
        while let Some(lower) = next {
            let page = set.range(rows, &Span { lower, upper: upper.clone() }, PAGE)?;
            let last = page.get(PAGE.take - 1);
            next = last.map(|last| [bound_at(rows, &last.value, &last.name), vec![0]].concat());
            for item in page {
                let score = decode_score(&item.value);
                let meters = area.meters_to(Point::from_score(score));
                matches.extend(meters.map(|meters| Match { name: item.name, score, meters }));
                if Some(matches.len()) == count {
                    return Ok(matches);
                }
            }
        }
    }
    Ok(matches)
}

impl Match {
    fn reply(&self, reply: &mut Encoder, query: &Query) {
        if query.details() > 0 {
            reply.array(1 + query.details());
        }
        reply.bulk(&self.name);
        if query.with_distance {
            query.unit.reply(reply, self.meters);
        }
        if query.with_hash {
            reply.integer(truncate(self.score));
        }
        if query.with_position {
            Point::from_score(self.score).reply(reply);
        }
    }
}
