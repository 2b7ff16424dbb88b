//! The arguments of the commands that search an area.

use breccia_types::kv::Direction;
use bytes::Bytes;

use super::area::{Area, Shape};
use super::point::{Point, Unit};
use super::position_of;
use crate::arguments::Arguments;
use crate::collection::Collection;
use crate::error::{ReplyError, shown};
use crate::number::{count, integer, parse_double};
use crate::rows::{Outcome, Rows, reject};

/// The command that searches, which determines the syntax.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Search,
    SearchStore,
    Radius,
    RadiusReadOnly,
    Member,
    MemberReadOnly,
}

/// The options of a search.
#[derive(Debug, Default)]
pub(super) struct Query {
    center: Option<Center>,
    shape: Option<Shape>,
    pub(super) unit: Unit,
    /// The requested order of distances.
    pub(super) order: Option<Direction>,
    pub(super) count: Option<usize>,
    /// Whether the search ends at `count` members, even if others are nearer.
    pub(super) takes_any: bool,
    pub(super) with_distance: bool,
    pub(super) with_hash: bool,
    pub(super) with_position: bool,
    /// The key in which the members are stored.
    pub(super) destination: Option<Bytes>,
    pub(super) stores_distance: bool,
}

#[derive(Debug, Clone, Copy)]
enum Center {
    Position(Point),
    Member(Point),
}

impl Query {
    /// Parses a search of a set. Errors are detected in the same order as in Redis.
    pub(super) fn parse(
        rows: &Rows<'_, '_>,
        set: &Collection,
        arguments: Arguments<'_>,
        form: Form,
    ) -> Outcome<(Self, Area)> {
        let member = |at| match position_of(rows, set, arguments.get(at))? {
            None if set.exists => reject("ERR could not decode requested zset member"),
            point => Ok(Center::Member(point.unwrap_or_default())),
        };
        let mut query = Self::default();
        let mut at = match form {
            Form::Search => 2,
            Form::SearchStore => {
                query.destination = Some(arguments.bytes(1));
                3
            }
            Form::Radius | Form::RadiusReadOnly => {
                query.center = Some(Center::Position(Point::parse(arguments, 2)?));
                query.parse_circle(arguments, 4)?
            }
            Form::Member | Form::MemberReadOnly if set.exists => {
                query.center = Some(member(2)?);
                query.parse_circle(arguments, 3)?
            }
            // Redis does not check the radius if the key is missing.
            Form::Member | Form::MemberReadOnly => {
                (query.center, query.shape) =
                    (Some(member(2)?), Some(Shape::Circle { radius: 0.0 }));
                5
            }
        };
        let names_area = matches!(form, Form::Search | Form::SearchStore);
        while at < arguments.len() {
            let is = |word, values| {
                names_area && arguments.is(at, word) && at + values < arguments.len()
            };
            at = if is("FROMMEMBER", 1) && !matches!(query.center, Some(Center::Position(_))) {
                query.center = Some(member(at + 1)?);
                at + 2
            } else if is("FROMLONLAT", 2) && !matches!(query.center, Some(Center::Member(_))) {
                query.center = Some(Center::Position(Point::parse(arguments, at + 1)?));
                at + 3
            } else if is("BYRADIUS", 2) && !matches!(query.shape, Some(Shape::Box { .. })) {
                query.parse_circle(arguments, at + 1)?
            } else if is("BYBOX", 3) && !matches!(query.shape, Some(Shape::Circle { .. })) {
                query.parse_box(arguments, at + 1)?
            } else {
                query.parse_option(arguments, at, form)?
            };
        }
        let area = query.validate(&shown(arguments.get(0)), form).map_err(ReplyError::Message)?;
        Ok((query, area))
    }

    /// The number of details that the reply has for each member, apart from its name.
    pub(super) fn details(&self) -> usize {
        [self.with_distance, self.with_hash, self.with_position].into_iter().map(usize::from).sum()
    }

    /// Parses a radius and its unit, and returns the position after them.
    fn parse_circle(&mut self, arguments: Arguments<'_>, at: usize) -> Outcome<usize> {
        let radius = length(arguments.get(at), "ERR need numeric radius")?;
        if radius < 0.0 {
            return reject("ERR radius cannot be negative");
        }
        self.unit = Unit::parse(arguments.get(at + 1))?;
        self.shape = Some(Shape::Circle { radius: radius * self.unit.meters });
        Ok(at + 2)
    }

    /// Parses a width, a height and their unit, and returns the position after them.
    fn parse_box(&mut self, arguments: Arguments<'_>, at: usize) -> Outcome<usize> {
        let width = length(arguments.get(at), "ERR need numeric width")?;
        let height = length(arguments.get(at + 1), "ERR need numeric height")?;
        if width < 0.0 || height < 0.0 {
            return reject("ERR height or width cannot be negative");
        }
        self.unit = Unit::parse(arguments.get(at + 2))?;
        let Unit { meters } = self.unit;
        self.shape = Some(Shape::Box { width: width * meters, height: height * meters });
        Ok(at + 3)
    }

    /// Parses an option that does not describe the area, and returns the position after it.
    fn parse_option(&mut self, arguments: Arguments<'_>, at: usize, form: Form) -> Outcome<usize> {
        let has_value = at + 1 < arguments.len();
        match arguments.get(at).to_ascii_uppercase().as_slice() {
            b"WITHDIST" => self.with_distance = true,
            b"WITHHASH" => self.with_hash = true,
            b"WITHCOORD" => self.with_position = true,
            b"ANY" => self.takes_any = true,
            b"ASC" => self.order = Some(Direction::Forward),
            b"DESC" => self.order = Some(Direction::Reverse),
            b"STOREDIST" if form == Form::SearchStore => self.stores_distance = true,
            b"COUNT" if has_value => {
                integer(arguments.get(at + 1))?;
                self.count = Some(count(arguments.get(at + 1), 1, "ERR COUNT must be > 0")?);
                return Ok(at + 2);
            }
            b"STORE" | b"STOREDIST" if has_value && matches!(form, Form::Radius | Form::Member) => {
                self.destination = Some(arguments.bytes(at + 1));
                self.stores_distance = arguments.is(at, "STOREDIST");
                return Ok(at + 2);
            }
            _ => return Err(ReplyError::Syntax.into()),
        }
        Ok(at + 1)
    }

    /// Returns the area, or the error for options that are missing or exclude each other.
    fn validate(&self, command: &str, form: Form) -> Result<Area, String> {
        if self.destination.is_some() && self.details() > 0 {
            let subject = if form == Form::SearchStore {
                "GEOSEARCHSTORE"
            } else {
                "STORE option in GEORADIUS"
            };
            return Err(format!(
                "ERR {subject} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            ));
        }
        let missing =
            |options| format!("ERR exactly one of {options} can be specified for {command}");
        let (Center::Position(center) | Center::Member(center)) =
            self.center.ok_or_else(|| missing("FROMMEMBER or FROMLONLAT"))?;
        let shape = self.shape.ok_or_else(|| missing("BYRADIUS and BYBOX"))?;
        if self.takes_any && self.count.is_none() {
            return Err("ERR the ANY argument requires COUNT argument".to_owned());
        }
        Ok(Area { center, shape })
    }
}

fn length(text: &[u8], error: &'static str) -> Result<f64, ReplyError> {
    parse_double(text).ok_or(ReplyError::Text(error))
}
