//! The tables, subqueries, functions and joins of `from`.

use breccia_postgres_values::Result;

use super::ast::{Alias, Join, Kind, Matching, Source, SourceKind};
use super::parser::Parser;
use crate::tree::JoinKind;

impl Parser<'_> {
    pub(super) fn source(&mut self) -> Result<Source> {
        self.nested(1, |parser| {
            let mut source = parser.single_source()?;
            while matches!(
                parser.peek(),
                "join" | "cross" | "natural" | "inner" | "left" | "right" | "full"
            ) || parser.is_at_asof_join()
            {
                let position = parser.position();
                source = SourceKind::Join(parser.join(source)?).at(position);
                parser.grow(2)?;
            }
            Ok(source)
        })
    }

    fn join(&mut self, left: Source) -> Result<Box<Join>> {
        if self.peek() == "asof" {
            return self.asof_join(left);
        }
        let is_cross = self.eat("cross join");
        let is_natural = !is_cross && self.eat("natural");
        let kind = if is_cross { JoinKind::Inner } else { self.join_kind()? };
        // A join that awaits its condition takes further joins into its right side.
        let right = if is_cross || is_natural { self.single_source() } else { self.source() }?;
        let matching = if is_cross {
            Matching::Cross
        } else if is_natural {
            Matching::Natural
        } else if self.eat("using") {
            self.using()?
        } else {
            self.expect("on")?;
            Matching::On(self.expr()?)
        };
        Ok(Box::new(Join { kind, left, right, matching, nearest: None }))
    }

    pub(super) fn using(&mut self) -> Result<Matching> {
        let names = self.enclosed_list(Self::identifier)?;
        Ok(Matching::Using(names, self.eat("as").then(|| self.identifier()).transpose()?))
    }

    fn join_kind(&mut self) -> Result<JoinKind> {
        let kind = match self.peek() {
            "left" => JoinKind::Left,
            "right" => JoinKind::Right,
            "full" => JoinKind::Full,
            _ => JoinKind::Inner,
        };
        if kind == JoinKind::Inner {
            self.eat("inner");
        } else {
            self.advance();
            self.eat("outer");
        }
        self.expect("join")?;
        Ok(kind)
    }

    pub(super) fn single_source(&mut self) -> Result<Source> {
        let is_lateral = self.eat("lateral");
        let position = self.position();
        let mut source = if self.is_query_ahead(0) {
            SourceKind::Subquery { query: self.enclosed_query()?, is_lateral }.at(position)
        } else if !is_lateral && self.eat("(") {
            let source = self.source()?;
            if !matches!(*source.kind, SourceKind::Join(_)) || source.alias.is_some() {
                return Err(self.unexpected());
            }
            self.expect(")")?;
            source
        } else {
            self.named_source(is_lateral)?.at(position)
        };
        if self.eat("as") || (self.is_identifier() && !self.is_at_extension()) {
            let has_types =
                self.peek() == "(" || (self.ahead(1) == "(" && !matches!(self.ahead(3), "," | ")"));
            if has_types && matches!(*source.kind, SourceKind::Function { .. }) {
                return Err(self.unsupported("a column definition list"));
            }
            source.alias = Some(self.alias()?);
        }
        if self.peek() == "tablesample" {
            return Err(self.unsupported("TABLESAMPLE").with_hint("Write WHERE random() < 0.1."));
        }
        Ok(source)
    }

    fn named_source(&mut self, is_lateral: bool) -> Result<SourceKind> {
        if self.eat("rows from") {
            return Err(self.unsupported("ROWS FROM"));
        }
        self.eat("only");
        let position = self.position();
        match self.named()? {
            Kind::Name(name) if !is_lateral => Ok(SourceKind::Table(name)),
            call @ (Kind::Call(_) | Kind::Special(..) | Kind::Cast(..)) => {
                Ok(SourceKind::Function {
                    call: call.at(position),
                    has_ordinality: self.eat("with ordinality"),
                })
            }
            _ => Err(self.unexpected()),
        }
    }

    pub(super) fn alias(&mut self) -> Result<Alias> {
        let name = self.identifier()?;
        let columns =
            if self.peek() == "(" { self.enclosed_list(Self::identifier)? } else { Vec::new() };
        Ok(Alias { name, columns })
    }
}
