//! The format in which the gateway sends a stage to the shards.
//!
//! ```text
//! 01 | is a previous copy | calls a module | nodes | depth | scan | programs | operators
//! ```
//!
//! The fields are those of [`breccia_types::wire`]. `nodes` counts the parts of all expressions,
//! and `depth` is their deepest nesting, so a node knows the cost of a fragment before it decodes
//! it. The programs are the JSON of those that the stage calls. Each module describes its own part.
//! Tags are never renumbered, and a new one needs a feature level.

mod expressions;
mod functions;
mod operators;
mod scan;
mod values;

use std::sync::Arc;

use breccia_functions::Modules;
use breccia_postgres_dialect::translate::Program;
use breccia_types::table::PREVIOUS_SUFFIX;
use breccia_types::wire::{DecodeError, Reader, Writer};
use bytes::Bytes;
use datafusion::arrow::error::ArrowError;
use datafusion::error::DataFusionError;
use thiserror::Error;

use crate::cut::StagePlan;
use crate::limits::{FRAGMENT_BYTES_MAX, FRAGMENT_DEPTH_MAX, FRAGMENT_NODES_MAX, PLAN_BYTES};
use crate::memory::{Account, Charge, scratch};
use crate::stack::on_large_stack;

const VERSION: u8 = 1;
/// The memory of one part of an expression, without its constant.
const NODE_BYTES: usize = 256;
/// A constant exists in the request, in its expression, and perhaps in a hash set.
const COPIES: usize = 3;
/// DataFusion's constructors recurse, so deeper expressions are rebuilt on a large stack.
const SHALLOW_DEPTH_MAX: usize = 48;
/// A larger fragment takes too long to rebuild on a thread that must not block.
const LIGHT_BYTES_MAX: usize = 16 << 10;

/// An encoded stage.
#[derive(Debug, Clone)]
pub(crate) struct Fragment {
    bytes: Bytes,
    header: Header,
}

#[derive(Debug, Clone, Copy, Default)]
struct Header {
    is_previous_copy: bool,
    calls_module: bool,
    nodes: usize,
    depth: usize,
}

/// The reason why a stage cannot be encoded, or a fragment cannot be decoded.
#[derive(Debug, Error)]
pub(crate) enum FragmentError {
    /// The format has no encoding for a part of the stage, which must stay on the gateway.
    #[error("a fragment cannot express {what}")]
    Inexpressible { what: String },
    /// The fields of a fragment do not describe a stage that this node can run.
    #[error("invalid {what}")]
    Invalid { what: &'static str },
    #[error(transparent)]
    Wire(#[from] DecodeError),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Program(#[from] breccia_postgres_values::Error),
    #[error(transparent)]
    Arrow(#[from] ArrowError),
    #[error(transparent)]
    Engine(#[from] DataFusionError),
}

type Result<T, E = FragmentError> = std::result::Result<T, E>;

/// Writes the operators of a stage, and collects what must precede them.
#[derive(Default)]
struct Encoder {
    out: Vec<u8>,
    header: Header,
    programs: Vec<Arc<Program>>,
}

/// Reads the operators of a stage.
struct Decoder<'a> {
    from: Reader,
    /// The header, without the nodes that have been read.
    left: Header,
    programs: Vec<Arc<Program>>,
    modules: &'a Arc<Modules>,
}

impl Fragment {
    /// Encodes a stage, and checks that its operators can be rebuilt with the same result types.
    /// May recurse as deeply as planning.
    pub(crate) fn of(stage: &StagePlan, modules: &Arc<Modules>) -> Result<Self> {
        let fragment = Self::encode(stage)?;
        let (planned, rebuilt) = (stage.plan.schema(), fragment.decode(modules)?.plan.schema());
        let types = rebuilt.fields().iter().map(|field| field.data_type());
        if !types.eq(planned.fields().iter().map(|field| field.data_type())) {
            return Err(inexpressible(planned));
        }
        Ok(fragment)
    }

    fn encode(stage: &StagePlan) -> Result<Self> {
        let mut encoder = Encoder::default();
        encoder.put_operators(&stage.plan)?;
        let Encoder { out: operators, mut header, programs } = encoder;
        header.is_previous_copy = stage.scan.table.name.ends_with(PREVIOUS_SUFFIX);
        let mut out = vec![VERSION];
        let mut to = Writer::new(&mut out);
        to.put_bool(header.is_previous_copy);
        to.put_bool(header.calls_module);
        to.put_count(header.nodes);
        to.put_count(header.depth);
        scan::put(&mut to, stage)?;
        let programs = Program::encode_some(&programs)?;
        to.put_option(programs.as_deref().map(str::as_bytes), Writer::put_bytes);
        to.put_array(&operators);
        Ok(Self { bytes: out.into(), header })
    }

    /// Reads only the header of a fragment.
    pub(crate) fn open(bytes: Bytes) -> Result<Self, DecodeError> {
        let (header, _) = Header::take(bytes.clone())?;
        Ok(Self { bytes, header })
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Whether the query has named the table as a previous copy.
    pub(crate) const fn reads_previous_copy(&self) -> bool {
        self.header.is_previous_copy
    }

    /// Whether a thread that must not block can rebuild the stage and combine small results.
    pub(crate) fn is_light(&self) -> bool {
        !self.header.calls_module
            && self.header.depth <= SHALLOW_DEPTH_MAX
            && self.bytes.len() <= LIGHT_BYTES_MAX
    }

    /// Rebuilds the stage, and returns it with the charge for its operators.
    pub(crate) fn rebuild(
        &self,
        modules: &Arc<Modules>,
        account: &Arc<Account>,
    ) -> Result<(StagePlan, Charge), DataFusionError> {
        let bytes = PLAN_BYTES.0 + NODE_BYTES * self.header.nodes + COPIES * self.bytes.len();
        let charge = account.charge(bytes)?;
        let decode =
            || scratch::within(account, || self.decode(modules)).map_err(DataFusionError::from);
        let is_shallow = self.header.depth <= SHALLOW_DEPTH_MAX;
        let stage = if is_shallow { decode()? } else { on_large_stack(decode)? };
        Ok((stage, charge))
    }

    fn decode(&self, modules: &Arc<Modules>) -> Result<StagePlan> {
        let (left, mut from) = Header::take(self.bytes.clone())?;
        let scanned = scan::take(&mut from)?;
        let programs = from.take_option(Reader::take_text)?;
        let programs = programs.as_deref().map(Program::decode_all).transpose()?;
        let programs = programs.into_iter().flatten().map(Arc::new).collect();
        let mut decoder = Decoder { from, left, programs, modules };
        let plan = decoder.take_operators(scanned.leaf)?;
        decoder.from.finish()?;
        let stage = StagePlan::of(&plan).ok_or(invalid("order of operators"))?;
        Ok(StagePlan { keys: Arc::new(scanned.keys), key_limit: scanned.key_limit, ..stage })
    }
}

impl Header {
    /// Returns the header, and a reader for the rest of the fragment.
    fn take(bytes: Bytes) -> Result<(Self, Reader), DecodeError> {
        let mut from = Reader::versioned(bytes, VERSION)?;
        let header = Self {
            is_previous_copy: from.take_bool()?,
            calls_module: from.take_bool()?,
            nodes: from.take_count(1)?,
            depth: from.take_number()?,
        };
        if header.nodes > FRAGMENT_NODES_MAX || header.depth > FRAGMENT_DEPTH_MAX {
            return Err(DecodeError::OutOfRange { at: from.position() });
        }
        Ok((header, from))
    }
}

impl Encoder {
    const fn to(&mut self) -> Writer<'_> {
        Writer::new(&mut self.out)
    }

    /// Fails unless this many more bytes fit into the fragment.
    fn check_room(&self, bytes: usize) -> Result<()> {
        if self.out.len().saturating_add(bytes) > FRAGMENT_BYTES_MAX {
            return Err(inexpressible(format_args!("more than {FRAGMENT_BYTES_MAX} bytes")));
        }
        Ok(())
    }

    fn put_list<T>(
        &mut self,
        items: &[T],
        mut put: impl FnMut(&mut Self, &T) -> Result<()>,
    ) -> Result<()> {
        self.to().put_count(items.len());
        items.iter().try_for_each(|item| put(self, item))
    }
}

impl Decoder<'_> {
    fn take_list<T>(&mut self, mut take: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        (0..self.from.take_count(1)?).map(|_| take(self)).collect()
    }
}

impl From<FragmentError> for DataFusionError {
    fn from(error: FragmentError) -> Self {
        match error {
            FragmentError::Engine(error) => error,
            error => Self::Execution(format!("a node cannot decode a part of the query: {error}")),
        }
    }
}

fn inexpressible(what: impl ToString) -> FragmentError {
    FragmentError::Inexpressible { what: what.to_string() }
}

const fn invalid(what: &'static str) -> FragmentError {
    FragmentError::Invalid { what }
}

#[cfg(test)]
mod tests;
