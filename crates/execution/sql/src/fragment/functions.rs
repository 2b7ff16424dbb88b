//! The functions that a fragment calls.
//!
//! One name can have several implementations, so a function is a family and a name. The gateway
//! uses a name only if it resolves to the very function that the plan calls.

use std::sync::{Arc, LazyLock};

use datafusion::arrow::datatypes::DataType;
use datafusion::error::DataFusionError;
use datafusion::execution::session_state::SessionStateBuilder;
use datafusion::execution::{SessionState, SessionStateDefaults};
use datafusion::logical_expr::{AggregateUDF, HigherOrderUDF, ScalarUDF};

use super::{Decoder, Encoder, Result, inexpressible, invalid};
use crate::corrections::{self, exact};
use crate::postgres::{self, ProgramFunction};
use crate::sizes::transfer::{self, Bound};
use crate::{function, json, session};

/// `name`: a function that queries can call.
const OFFERED: u8 = 0;
/// `name`: a function that only translated queries have, or that differs in them.
const TRANSLATED: u8 = 1;
/// `name`: an aggregate without our corrections, as DataFusion's optimizer inserts it.
const UNCORRECTED: u8 = 2;
/// `name`: a function that our own rewrites insert.
const INSERTED: u8 = 3;
/// `position among the programs of the fragment`
const PROGRAM: u8 = 4;
/// `version of a WebAssembly function as JSON`
const MODULE: u8 = 5;
/// `uses of a lambda's item | bytes for a call | bytes used by constants | family | name`
const BOUNDED: u8 = 6;

const NAMED: [u8; 4] = [OFFERED, TRANSLATED, UNCORRECTED, INSERTED];

/// The number of arguments and the result type of a call, which select some inserted functions.
type Shape<'a> = (usize, &'a DataType);

/// Returns the functions of one of the first three families.
fn registry(family: u8) -> Option<&'static SessionState> {
    static ALL: LazyLock<Result<[SessionState; 3], DataFusionError>> = LazyLock::new(|| {
        let offered = session::shared()?.clone();
        let mut translated = offered.clone();
        postgres::register_built_in(&mut translated)?;
        let aggregates = SessionStateDefaults::default_aggregate_functions();
        let uncorrected = SessionStateBuilder::new().with_aggregate_functions(aggregates).build();
        Ok([offered, translated, uncorrected])
    });
    ALL.as_ref().ok()?.get(usize::from(family))
}

fn scalar(family: u8, name: &str, (arguments, result): Shape<'_>) -> Option<Arc<ScalarUDF>> {
    if family != INSERTED {
        return registry(family)?.scalar_functions().get(name).cloned();
    }
    let inserted = corrections::inserted(name, arguments, result);
    inserted
        .or_else(|| transfer::inserted(name))
        .or_else(|| json::implicit::check(name))
        .map(Arc::new)
}

fn aggregate(family: u8, name: &str) -> Option<Arc<AggregateUDF>> {
    if family != INSERTED {
        return registry(family)?.aggregate_functions().get(name).cloned();
    }
    Some(exact::average_of_decimals()).filter(|average| average.name() == name)
}

fn higher_order(name: &str) -> Option<Arc<HigherOrderUDF>> {
    registry(OFFERED)?.higher_order_functions().get(name).cloned()
}

impl Encoder {
    pub(super) fn put_scalar_function(
        &mut self,
        mut function: &ScalarUDF,
        shape: Shape<'_>,
    ) -> Result<()> {
        if let Some(program) = function.inner().downcast_ref::<ProgramFunction>() {
            self.put_program(program);
            return Ok(());
        }
        if let Some((inner, bound)) = transfer::unwrap(function) {
            self.to().put_u8(BOUNDED);
            for number in [bound.item_uses, bound.call_bytes, bound.constant_bytes] {
                self.to().put_count(number);
            }
            function = inner;
        }
        let name = function.name();
        self.put_name(name, |family| scalar(family, name, shape).as_deref() == Some(function))
    }

    pub(super) fn put_aggregate_function(&mut self, function: &AggregateUDF) -> Result<()> {
        if let Some(program) = function.inner().downcast_ref::<ProgramFunction>() {
            self.put_program(program);
            return Ok(());
        }
        if let Some(version) = function::version_of(function) {
            self.header.calls_module = true;
            self.to().put_u8(MODULE);
            self.to().put_bytes(&serde_json::to_vec(version)?);
            return Ok(());
        }
        let name = function.name();
        self.put_name(name, |family| aggregate(family, name).as_deref() == Some(function))
    }

    /// Writes only the name, because these functions have one family.
    pub(super) fn put_higher_order_function(&mut self, function: &HigherOrderUDF) -> Result<()> {
        if higher_order(function.name()).as_deref() != Some(function) {
            return Err(inexpressible(function.name()));
        }
        self.to().put_bytes(function.name().as_bytes());
        Ok(())
    }

    fn put_name(&mut self, name: &str, resolves: impl Fn(u8) -> bool) -> Result<()> {
        let family = NAMED.into_iter().find(|family| resolves(*family));
        self.to().put_u8(family.ok_or_else(|| inexpressible(name))?);
        self.to().put_bytes(name.as_bytes());
        Ok(())
    }

    fn put_program(&mut self, ProgramFunction { program, .. }: &ProgramFunction) {
        let position = self.programs.iter().take_while(|it| !Arc::ptr_eq(it, program)).count();
        if position == self.programs.len() {
            self.programs.push(Arc::clone(program));
        }
        self.to().put_u8(PROGRAM);
        self.to().put_count(position);
    }
}

impl Decoder<'_> {
    pub(super) fn take_scalar_function(&mut self, shape: Shape<'_>) -> Result<Arc<ScalarUDF>> {
        let function = match self.from.take_u8()? {
            PROGRAM => Some(Arc::new(ScalarUDF::new_from_impl(self.take_program()?))),
            BOUNDED => {
                let bound = Bound {
                    item_uses: self.from.take_number()?,
                    call_bytes: self.from.take_number()?,
                    constant_bytes: self.from.take_number()?,
                };
                let inner = scalar(self.from.take_u8()?, &self.from.take_text()?, shape);
                inner.and_then(|inner| self.wrapper.wrap(inner, bound))
            }
            family => scalar(family, &self.from.take_text()?, shape),
        };
        function.ok_or(invalid("function"))
    }

    pub(super) fn take_aggregate_function(&mut self) -> Result<Arc<AggregateUDF>> {
        match self.from.take_u8()? {
            PROGRAM => Ok(Arc::new(AggregateUDF::new_from_impl(self.take_program()?))),
            MODULE => {
                let version = serde_json::from_slice(&self.from.take_bytes()?)?;
                Ok(Arc::new(function::aggregate(&version, self.modules)))
            }
            family => aggregate(family, &self.from.take_text()?).ok_or(invalid("aggregate")),
        }
    }

    pub(super) fn take_higher_order_function(&mut self) -> Result<Arc<HigherOrderUDF>> {
        higher_order(&self.from.take_text()?).ok_or(invalid("function"))
    }

    fn take_program(&mut self) -> Result<ProgramFunction> {
        let program = self.programs.get(self.from.take_number::<usize>()?);
        Ok(ProgramFunction::new(Arc::clone(program.ok_or(invalid("program"))?)))
    }
}
