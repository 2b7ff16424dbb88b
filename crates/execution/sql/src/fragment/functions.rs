//! The functions that a fragment calls.
//!
//! One name can have several implementations, so a function is a family and a name. The gateway
//! uses a name only if it resolves to the very function that the plan calls.

use std::sync::{Arc, LazyLock};

use datafusion::execution::SessionStateDefaults;
use datafusion::logical_expr::{AggregateUDF, ScalarUDF};

use super::{Decoder, Encoder, Result, inexpressible, invalid};
use crate::postgres::ProgramFunction;
use crate::{function, session};

/// `name`: a function of every session.
const BUILT_IN: u8 = 0;
/// `name`: an aggregate without our corrections, as DataFusion's optimizer inserts it.
const UNCORRECTED: u8 = 1;
/// `position among the programs of the fragment`
const PROGRAM: u8 = 2;
/// `version of a WebAssembly function as JSON`
const MODULE: u8 = 3;

fn scalar(family: u8, name: &str) -> Option<Arc<ScalarUDF>> {
    session::shared().ok()?.scalar_functions().get(name).filter(|_| family == BUILT_IN).cloned()
}

fn aggregate(family: u8, name: &str) -> Option<Arc<AggregateUDF>> {
    static ORIGINALS: LazyLock<Vec<Arc<AggregateUDF>>> =
        LazyLock::new(SessionStateDefaults::default_aggregate_functions);
    match family {
        BUILT_IN => session::shared().ok()?.aggregate_functions().get(name).cloned(),
        UNCORRECTED => ORIGINALS.iter().find(|function| function.name() == name).cloned(),
        _ => None,
    }
}

impl Encoder {
    pub(super) fn put_scalar_function(&mut self, function: &ScalarUDF) -> Result<()> {
        if let Some(program) = function.inner().downcast_ref::<ProgramFunction>() {
            self.put_program(program);
            return Ok(());
        }
        let name = function.name();
        self.put_name(name, |family| scalar(family, name).as_deref() == Some(function))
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

    fn put_name(&mut self, name: &str, resolves: impl Fn(u8) -> bool) -> Result<()> {
        let family = [BUILT_IN, UNCORRECTED].into_iter().find(|family| resolves(*family));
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
    pub(super) fn take_scalar_function(&mut self) -> Result<Arc<ScalarUDF>> {
        match self.from.take_u8()? {
            PROGRAM => Ok(Arc::new(ScalarUDF::new_from_impl(self.take_program()?))),
            family => scalar(family, &self.from.take_text()?).ok_or(invalid("function")),
        }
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

    fn take_program(&mut self) -> Result<ProgramFunction> {
        let program = self.programs.get(self.from.take_number::<usize>()?);
        Ok(ProgramFunction::new(Arc::clone(program.ok_or(invalid("program"))?)))
    }
}
