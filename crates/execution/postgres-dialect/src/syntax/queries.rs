//! Queries and their clauses.

use crate::locking::Patience;
use breccia_postgres_values::Result;
use breccia_types::lock::RowMode;

use super::ast::{
    Alias, Body, Cte, Group, Item, Kind, Lock, Position, Query, Select, Sort, SourceKind, Step,
    Window,
};
use super::operators::Precedence;
use super::parser::Parser;
use super::syntax_error;
use crate::tree::SetOperator;

/// The words that can follow a select list.
pub(super) const CLAUSES: &[&str] = &[
    ")",
    "from",
    "where",
    "group",
    "having",
    "window",
    "union",
    "intersect",
    "except",
    "order",
    "limit",
    "offset",
    "fetch",
    "for",
    "into",
    "on",
    "returning",
];

impl Parser<'_> {
    pub(super) fn query(&mut self) -> Result<Box<Query>> {
        self.nested(4, |parser| {
            let is_recursive = parser.eat("with recursive");
            let ctes = if is_recursive || parser.eat("with") {
                parser.list(Self::cte)?
            } else {
                Vec::new()
            };
            let mut query = parser.chain(&["union", "except"], |parser| {
                parser.chain(&["intersect"], Self::simple_query)
            })?;
            if !ctes.is_empty() {
                if !query.ctes.is_empty() {
                    return Err(syntax_error("a query cannot have two WITH clauses"));
                }
                // Each of these queries may read the previous one.
                parser.grow(2 * ctes.len())?;
                query.ctes = ctes;
                query.is_recursive = is_recursive;
            }
            parser.final_clauses(&mut query)?;
            Ok(query)
        })
    }

    pub(super) fn enclosed_query(&mut self) -> Result<Box<Query>> {
        self.expect("(")?;
        let query = self.query()?;
        self.expect(")")?;
        Ok(query)
    }

    /// Parses an item of `with` up to its parenthesis.
    pub(super) fn cte_head(&mut self) -> Result<Alias> {
        let alias = self.alias()?;
        if !self.eat("as materialized") && !self.eat("as not materialized") {
            self.expect("as")?;
        }
        Ok(alias)
    }

    pub(super) fn cte(&mut self) -> Result<Cte> {
        let position = self.position();
        let alias = self.cte_head()?;
        let query = self.enclosed_query()?;
        if matches!(self.peek(), "search" | "cycle") {
            return Err(self.unsupported("SEARCH or CYCLE in a recursive query"));
        }
        Ok(Cte { alias, query, position })
    }

    fn chain(
        &mut self,
        words: &[&str],
        operand: fn(&mut Self) -> Result<Box<Query>>,
    ) -> Result<Box<Query>> {
        let first = self.nested(0, operand)?;
        let mut steps: Vec<Step> = Vec::new();
        while words.contains(&self.peek()) {
            let operator = match self.advance() {
                "union" => SetOperator::Union,
                "except" => SetOperator::Except,
                _ => SetOperator::Intersect,
            };
            let is_all = !self.eat("distinct") && self.eat("all");
            let step = Step {
                operator,
                is_all,
                position: self.position(),
                query: self.nested(0, operand)?,
            };
            // A run of unions becomes a balanced tree.
            if steps.len().is_power_of_two()
                || !steps.last().is_some_and(|last| step.associates_with(last))
            {
                self.grow(4)?;
            }
            steps.push(step);
        }
        Ok(if steps.is_empty() { first } else { Body::Chain(first, steps).into_query() })
    }

    fn simple_query(&mut self) -> Result<Box<Query>> {
        let body = if self.eat("select") {
            Body::Select(self.select()?)
        } else if self.eat("values") {
            Body::Values(self.list(|parser| parser.enclosed_list(Self::expr))?)
        } else if self.eat("table") {
            self.eat("only");
            select_all(self.position(), SourceKind::Table(self.name()?))
        } else if matches!(self.peek(), "insert" | "update" | "delete" | "merge") {
            return Err(self
                .unsupported(&format!("{} within a query", self.peek().to_uppercase()))
                .with_hint(
                    "A write must be in the WITH clause at the top level of its statement.",
                ));
        } else {
            return self.enclosed_query();
        };
        Ok(body.into_query())
    }

    fn select(&mut self) -> Result<Box<Select>> {
        let mut select = Box::<Select>::default();
        if !self.eat("all") && self.eat("distinct") {
            select.distinct =
                Some(if self.eat("on") { self.enclosed_list(Self::expr)? } else { Vec::new() });
        }
        if select.distinct.is_some() || (self.token().is_some() && !CLAUSES.contains(&self.peek()))
        {
            select.items = self.list(Self::item)?;
        }
        if self.peek() == "into" {
            return Err(self.unsupported("SELECT INTO").with_hint("Use CREATE TABLE AS."));
        }
        if self.eat("from") {
            select.from = self.list(Self::source)?;
            self.grow(2 * (select.from.len() - 1))?;
        }
        select.filter = self.expr_after("where")?;
        if self.eat_group_by_all() {
            select.group_by = vec![Group::All];
        } else if self.eat("group by") {
            select.has_distinct_sets = !self.eat("all") && self.eat("distinct");
            select.group_by = self.list(Self::group)?;
        }
        select.having = self.expr_after("having")?;
        select.qualify = self.qualify()?;
        if self.eat("window") {
            select.windows = self.list(|parser| {
                let name = parser.identifier()?;
                parser.expect("as")?;
                Ok(Window { name, ..parser.window()? })
            })?;
            self.grow(select.windows.len())?;
            if select.qualify.is_none() {
                select.qualify = self.qualify()?;
            }
        }
        Ok(select)
    }

    pub(super) fn item(&mut self) -> Result<Item> {
        let position = self.position();
        if self.eat("*") {
            let node = self.star_changes(Kind::Star(Vec::new()).at(position))?;
            return Ok(Item { node, alias: None });
        }
        let node = self.expr().and_then(|node| self.star_changes(node))?;
        let has_alias = self.eat("as") || (self.is_bare_label() && !self.is_at_extension());
        let alias = has_alias.then(|| self.label()).transpose()?;
        Ok(Item { node, alias })
    }

    fn group(&mut self) -> Result<Group> {
        if self.eat("( )") {
            Ok(Group::Empty)
        } else if self.eat("grouping sets") {
            self.nested(2, |parser| parser.enclosed_list(Self::group)).map(Group::Sets)
        } else if self.ahead(1) == "(" && self.eat("rollup") {
            self.enclosed_list(Self::expr).map(Group::Rollup)
        } else if self.ahead(1) == "(" && self.eat("cube") {
            self.enclosed_list(Self::expr).map(Group::Cube)
        } else {
            self.expr().map(Group::Keys)
        }
    }

    /// Adds the order and the limits. As in PostgreSQL, parentheses before them have no effect.
    fn final_clauses(&mut self, query: &mut Query) -> Result<()> {
        if query.order_by.is_empty() && self.peek() == "order" {
            query.order_by = self.order_by()?;
            if let Body::Values(rows) = &mut query.body {
                let values = Body::Values(std::mem::take(rows)).into_query();
                query.body = select_all(
                    self.position(),
                    SourceKind::Subquery { query: values, is_lateral: false },
                );
                self.grow(4)?;
            }
        }
        loop {
            let position = self.position();
            if query.limit.is_none() && self.eat("limit") {
                query.limit =
                    Some(if self.eat("all") { Kind::Null.at(position) } else { self.expr()? });
            } else if query.limit.is_none() && (self.eat("fetch first") || self.eat("fetch next")) {
                self.fetch(query)?;
            } else if query.offset.is_none() && self.eat("offset") {
                query.offset = Some(self.expr()?);
                self.eat_rows();
            } else if let Some(lock) = self.lock()? {
                query.locks.push(lock);
            } else if !self.eat("for read only") {
                return Ok(());
            }
        }
    }

    fn lock(&mut self) -> Result<Option<Lock>> {
        let mode = if self.eat("for update") {
            RowMode::Update
        } else if self.eat("for no key update") {
            RowMode::NoKeyUpdate
        } else if self.eat("for share") {
            RowMode::Share
        } else if self.eat("for key share") {
            RowMode::KeyShare
        } else {
            return Ok(None);
        };
        let tables = if self.eat("of") { self.list(Self::identifier)? } else { Vec::new() };
        let patience = if self.eat("nowait") {
            Patience::NoWait
        } else if self.eat("skip locked") {
            Patience::Skip
        } else {
            Patience::Wait
        };
        Ok(Some(Lock { mode, patience, tables }))
    }

    fn fetch(&mut self, query: &mut Query) -> Result<()> {
        query.limit = Some(match self.peek() {
            "row" | "rows" => Kind::Number("1".to_owned()).at(self.position()),
            _ => self.expr_above(Precedence::Sign)?,
        });
        if !self.eat_rows() {
            return Err(self.unexpected());
        }
        query.with_ties = !query.order_by.is_empty() && self.eat("with ties");
        if query.with_ties { Ok(()) } else { self.expect("only") }
    }

    fn eat_rows(&mut self) -> bool {
        self.eat("row") || self.eat("rows")
    }

    pub(super) fn order_by(&mut self) -> Result<Vec<Sort>> {
        if !self.eat("order by") {
            return Ok(Vec::new());
        }
        self.list(|parser| {
            let node = parser.expr()?;
            let is_ascending = parser.eat("asc") || parser.eat("using <");
            let is_descending = !is_ascending && (parser.eat("desc") || parser.eat("using >"));
            let nulls_first =
                !parser.eat("nulls last") && (parser.eat("nulls first") || is_descending);
            Ok(Sort { node, is_descending, nulls_first })
        })
    }
}

fn select_all(position: Position, source: SourceKind) -> Body {
    let items = vec![Item { node: Kind::Star(Vec::new()).at(position), alias: None }];
    Body::Select(Box::new(Select { items, from: vec![source.at(position)], ..Select::default() }))
}
