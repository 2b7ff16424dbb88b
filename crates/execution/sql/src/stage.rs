//! A stage of a query as a reduction.

mod found;
mod hidden;
mod page;
mod prepared;
mod sought;

use std::io::Cursor;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::{Duration, Instant};

use breccia_functions::Modules;
use breccia_node::Node;
use breccia_shard::reduce::{Pause, Reduce, ReduceError, Reductions, Rows, unversioned};
use breccia_types::limits::REDUCE_STATE_BYTES_MAX;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{ReductionId, RequestError, ShardId, TableId};
use bytes::Bytes;
use datafusion::arrow::array::{RecordBatch, RecordBatchOptions};
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::arrow::ipc::reader::StreamReader;
use datafusion::arrow::ipc::writer::StreamWriter;
use datafusion::common::{Result, internal_datafusion_err};
use datafusion::error::DataFusionError;
use datafusion::execution::SessionState;
use datafusion::physical_plan::{ExecutionPlan, displayable};
use serde::{Deserialize, Serialize};

use crate::columns::recent::RecentColumns;
use crate::columns::warm::Rebuild;
use crate::cut::{StagePlan, cut};
use crate::error::{MEMORY_ADVICE, words};
use crate::estimate::Sampling;
use crate::fragment::Fragment;
use crate::limits::{
    MEMORY_WAIT_MAX, PAGE_BYTES, PAGE_BYTES_MIN, SHARED_BYTES_MIN, STAGE_MEMORY_WAIT_MAX,
};
use crate::lookup::{self, Accesses, Choice, NoIndex};
use crate::memory::{Account, Charge, Memory, Refusal, Role};
use crate::ranges::KeySet;
use crate::sieve::Sieve;
use crate::{session, widths};
use found::{Found, leading_keys};
use hidden::HiddenKeys;
pub(crate) use page::Page;
use prepared::{Batches, Prepared, Wanted};
use sought::{Shares, Sought};

/// The node combines results of up to this size on threads that must not wait, not even for memory.
const COMBINED_AT_ONCE_BYTES: usize = 64 << 10;
/// How many copies of an encoded request or result exist while the node prepares it for sending.
const ENCODED_COPIES: usize = 3;

/// The reason why a shard rejects a request for its whole result, if it could return it in pages.
/// The node that received the query recognizes this text.
pub(crate) const NEEDS_PAGES: &str = "the aggregation has too many groups, or takes too long, for \
                                      the shards to return its result at once";

/// A part of a query that runs over the rows of one table, at the shards.
#[derive(Clone)]
pub struct Stage {
    fragment: Fragment,
    request: Request,
    /// The modules of the functions that the query uses.
    modules: Arc<Modules>,
    /// On the node that received the query, the stage as it was planned, and the fragment's charge.
    planned: Option<(Arc<Prepared>, Arc<Charge>)>,
    /// On the node that received the query, the reason why the request has no lookup.
    no_index: Option<NoIndex>,
    /// On the node that received the query, the keys that a join needs from each shard.
    shares: Option<Shares>,
}

/// The options of one request. They follow the fragment, as JSON.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Request {
    /// Which stage of the plan, from 0.
    stage: usize,
    /// The maximum number of rows in a batch.
    batch_rows: NonZeroUsize,
    /// Whether a shard returns one [`Page`] of its rows rather than all of them.
    is_paged: bool,
    /// How large the page should be.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    page_bytes: Option<usize>,
    /// Whether earlier pages had nearly as many groups as rows, so that a large table is wasted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_rare_groups: bool,
    /// A shard stops reading when less than this time is left, and the query continues in pages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pause_margin: Option<Duration>,
    /// The filters that joins have derived.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    sieves: Vec<Sieve>,
    /// The keys that a join needs from this shard, which may still return others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sought: Option<Sought>,
    /// Makes a shard return a [`Sample`](crate::estimate::Sample) instead of a result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sampling: Option<Sampling>,
    /// Where the previous page ended, if that was within a Redis collection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    resumed: Option<Pause>,
    /// The index entries that a shard may read instead of all rows. The result then ends with
    /// [`Accesses`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    lookup: Option<Box<Choice>>,
    #[serde(default, skip_serializing_if = "HiddenKeys::is_empty")]
    hidden: HiddenKeys,
}

/// Adds the stages of queries to `reductions`. `modules` is the node's cache of compiled functions.
#[must_use]
pub fn with_stages(reductions: Reductions, modules: Arc<Modules>) -> Reductions {
    let reductions = reductions.with::<Rebuild>();
    reductions.with_decoder(Stage::ID, move |request| {
        let request = unversioned(Stage::VERSION, request)?;
        Ok(Box::new(Stage::of(request, Arc::clone(&modules))?))
    })
}

impl Stage {
    fn of(request: Bytes, modules: Arc<Modules>) -> Result<Self, DecodeError> {
        let mut from = Reader::new(request);
        let fragment = Fragment::open(from.take_bytes()?)?;
        let at = from.position();
        let request = serde_json::from_slice(&from.take_bytes()?);
        let request = request.map_err(|_| DecodeError::OutOfRange { at })?;
        from.finish()?;
        Ok(Self { fragment, request, modules, planned: None, no_index: None, shares: None })
    }

    /// Splits a plan, and returns the part that remains. Each stage is replaced with the result of
    /// `instead`, and its fragment is charged to `account`.
    pub(crate) fn cut(
        account: &Arc<Account>,
        plan: &Arc<dyn ExecutionPlan>,
        (state, modules): (&SessionState, &Arc<Modules>),
        instead: &mut dyn FnMut(Self, &dyn ExecutionPlan) -> Arc<dyn ExecutionPlan>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let batch_rows =
            NonZeroUsize::new(state.config().batch_size()).unwrap_or(NonZeroUsize::MIN);
        let mut count = 0;
        cut(plan, None, modules, &mut |stage, fragment| {
            let request = Request {
                stage: count,
                batch_rows,
                is_paged: stage.may_be_many_rows(),
                page_bytes: None,
                has_rare_groups: false,
                pause_margin: None,
                sieves: Vec::new(),
                sought: None,
                sampling: None,
                resumed: None,
                lookup: None,
                hidden: HiddenKeys::default(),
            };
            count += 1;
            let replaced = Arc::clone(&stage.plan);
            let charge = account.charge(ENCODED_COPIES * fragment.bytes().len())?;
            let prepared = Prepared { stage, config: session::config(batch_rows)? };
            let planned = Some((Arc::new(prepared), Arc::new(charge)));
            let modules = Arc::clone(modules);
            let stage = Self { fragment, request, modules, planned, no_index: None, shares: None };
            Ok(instead(stage, replaced.as_ref()))
        })
    }

    pub(crate) const fn number(&self) -> usize {
        self.request.stage
    }

    /// Whether its rows are gathered from one shard after the other, a [`Page`] at a time.
    pub(crate) const fn is_paged(&self) -> bool {
        self.request.is_paged
    }

    /// Whether it returns rows, and no limit, list of keys or narrow lookup bounds their number.
    pub(crate) fn may_return_table(&self) -> bool {
        self.is_paged()
            && !self.plan().is_ok_and(StagePlan::gets_keys)
            && !self.request.lookup.as_deref().is_some_and(Choice::is_narrow)
    }

    /// The same stage, which uses an index of its table if any serves it.
    pub(crate) fn with_lookup(mut self, node: &Node) -> Self {
        let stage = self.plan().ok();
        match stage
            .and_then(|it| lookup::choose(it, &node.catalog().searchable_indexes(it.scan.table.id)))
        {
            Some(Ok(lookup)) => self.request.lookup = Some(Box::new(lookup)),
            Some(Err(reason)) => self.no_index = Some(reason),
            None => {}
        }
        self
    }

    /// The indexes that the shards may use, or the reason why none of the table's serves the stage.
    pub(crate) fn index_choice(&self) -> Option<Result<&Choice, &NoIndex>> {
        self.request.lookup.as_deref().map(Ok).or(self.no_index.as_ref().map(Err))
    }

    /// The same stage, which scans.
    pub(crate) fn without_lookup(mut self) -> Self {
        self.request.lookup = None;
        self
    }

    /// Tells how the shards of a result have found their rows, if the stage has a lookup.
    pub(crate) fn accesses(&self, part: &[u8]) -> Option<Accesses> {
        self.request.lookup.is_some().then(|| Accesses::at_end_of(part))
    }

    /// The same stage with pages of this size.
    pub(crate) fn with_page_bytes(&self, bytes: usize) -> Self {
        let mut stage = self.clone();
        stage.request.page_bytes = Some(bytes);
        stage
    }

    /// The same stage, which merges only the rows of a group that are close to each other.
    pub(crate) fn with_rare_groups(mut self, has_rare_groups: bool) -> Self {
        self.request.has_rare_groups = has_rare_groups;
        self
    }

    /// The same stage, which continues within a Redis collection.
    pub(crate) fn resuming(mut self, resumed: Option<Pause>) -> Self {
        self.request.resumed = resumed;
        self
    }

    /// The same stage, gathered in pages.
    pub(crate) fn paged(mut self) -> Self {
        self.request.is_paged = true;
        self
    }

    /// The same stage, which stops reading when less than `margin` is left until its deadline.
    pub(crate) fn with_pause_margin(mut self, margin: Option<Duration>) -> Self {
        self.request.pause_margin = margin;
        self
    }

    /// The same stage, which may omit the rows that do not pass these sieves.
    pub(crate) fn with_sieves(mut self, sieves: Vec<Sieve>) -> Self {
        self.request.sieves = sieves;
        self
    }

    /// A request to one shard for a sample of the stage.
    pub(crate) fn sampled(mut self, sampling: Sampling) -> Self {
        self.request.sampling = Some(sampling);
        self.paged()
    }

    /// The plan of a stage that [`Stage::cut`] has made.
    pub(crate) fn plan(&self) -> Result<&StagePlan> {
        let prepared = self.planned.as_ref().map(|(prepared, _)| &prepared.stage);
        prepared.ok_or_else(|| internal_datafusion_err!("the stage was not planned on this node"))
    }

    /// Returns the operators, and the charge for them if they had to be rebuilt.
    fn prepared(&self, account: &Arc<Account>) -> Result<(Arc<Prepared>, Charge)> {
        if let Some((prepared, _)) = &self.planned {
            return Ok((Arc::clone(prepared), account.empty()));
        }
        let (stage, charge) = self.fragment.rebuild(&self.modules, account)?;
        let config = session::config(self.request.batch_rows)?;
        Ok((Arc::new(Prepared { stage, config }), charge))
    }

    fn run(&self, rows: &mut Rows<'_>, account: &Arc<Account>) -> Result<Bytes, ReduceError> {
        let (prepared, _operators) = &self.prepared(account).map_err(refused)?;
        account.cancel_on(&rows.stop().is_given_up);
        let Request { page_bytes, pause_margin, sieves, sampling, resumed, .. } = &self.request;
        let sieves = [sieves.as_slice(), &prepared.stage.sieves].concat();
        let hidden = self.hidden();
        let _hidden_memory = account.charge(hidden.bytes()).map_err(refused)?;
        let lookup = self.request.lookup.as_deref();
        let found = lookup.map(|it| Found::new(prepared, it, hidden, rows, account)).transpose()?;
        let keys = found.as_ref().and_then(Found::keys);
        if let Some(sampling) = *sampling {
            return Ok(encode(&prepared.sample(rows, sampling, &sieves, keys, account)?).into());
        }
        let leading = match &self.request.sought {
            _ if keys.is_some() => None,
            Some(sought) => sought.ranges(rows)?,
            None => leading_keys(prepared, hidden, rows, account)?,
        };
        let keys = keys.or(leading.as_deref());
        if keys.is_none() && prepared.reads_whole_columns() {
            let (scan, (_, now)) = (&prepared.stage.scan, rows.shard());
            RecentColumns::of(&self.modules).lock().note(scan.table.id, scan.members(), now);
        }
        let page_bytes = page_bytes.unwrap_or(PAGE_BYTES).clamp(PAGE_BYTES_MIN, PAGE_BYTES);
        let pause_at = pause_margin.and_then(|margin| rows.stop().deadline.checked_sub(margin));
        let page_bytes = self.is_paged().then_some(page_bytes);
        let (has_rare_groups, resumed) = (self.request.has_rare_groups, resumed.clone());
        let wanted = Wanted { page_bytes, has_rare_groups, pause_at, sieves, resumed, hidden };
        let (batches, after) = prepared.partial(rows, &wanted, keys, account)?;
        let accesses = found.map(|found| Accesses::of(found.access));
        let bytes: usize = batches.0.iter().map(widths::of_batch).sum();
        if !self.is_paged() && (after.is_some() || bytes >= REDUCE_STATE_BYTES_MAX) {
            return Err(ReduceError::Refused { reason: NEEDS_PAGES.to_owned() });
        }
        let header = if self.is_paged() { Page::header(after.as_ref()) } else { Vec::new() };
        let part =
            to_ipc(header, &prepared.stage.plan.schema(), batches, accesses).map_err(refused)?;
        if self.is_paged() && part.len() >= REDUCE_STATE_BYTES_MAX {
            // The node would reject it too, with advice that is meant for reductions.
            let too_large = Refusal::TooLarge { needed: part.len(), limit: REDUCE_STATE_BYTES_MAX };
            return Err(refused(too_large.into()));
        }
        Self::unless_too_large(part)
    }

    fn unless_too_large(part: Bytes) -> Result<Bytes, ReduceError> {
        match part.len() >= REDUCE_STATE_BYTES_MAX {
            true => Err(ReduceError::Refused { reason: NEEDS_PAGES.to_owned() }),
            false => Ok(part),
        }
    }

    /// Combines two results that are not pages.
    pub(crate) fn combined(&self, parts: [Bytes; 2], account: &Arc<Account>) -> Result<Bytes> {
        let (prepared, _operators) = self.prepared(account)?;
        let decoded = account.charge(parts.iter().map(Bytes::len).sum())?;
        let accesses = parts.iter().filter_map(|part| self.accesses(part)).reduce(Accesses::and);
        let schema = prepared.stage.plan.schema();
        let [left, right] = parts.map(|part| from_ipc(part, &schema));
        let combined = prepared.combine([left?, right?].concat(), account)?;
        drop(decoded);
        to_ipc(Vec::new(), &schema, combined, accesses)
    }
}

impl Reduce for Stage {
    const ID: ReductionId = ReductionId::new(4);
    const NAME: &'static str = "sql";
    const VERSION: u8 = 2;
    /// An Arrow IPC stream, or a page of rows.
    type Partial = Bytes;

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let mut to = Writer::new(&mut out);
        to.put_bytes(self.fragment.bytes());
        to.put_bytes(&encode(&self.request));
        out
    }

    /// Decodes a stage without user-defined functions; see [`with_stages`].
    fn decode(request: Bytes) -> Result<Self, DecodeError> {
        Self::of(request, Arc::default())
    }

    fn reads_previous_copy(&self, _: TableId) -> bool {
        self.fragment.reads_previous_copy()
    }

    fn combines_at_once(&self) -> bool {
        self.fragment.is_light()
    }

    fn partial(&self, rows: &mut Rows<'_>) -> Result<Bytes, ReduceError> {
        let time_left = rows.stop().deadline.saturating_duration_since(Instant::now());
        let timeout = time_left.min(STAGE_MEMORY_WAIT_MAX);
        let account = Memory::of(&self.modules).account(Role::Stage, timeout);
        self.run(rows, &account).map_err(|error| match (error, account.refusal()) {
            // A shard that is late is tried again until the deadline of the query.
            (ReduceError::Refused { .. }, Some(Refusal::Busy)) => ReduceError::Late,
            (ReduceError::Refused { .. }, _) if account.is_cancelled() => ReduceError::Stopped,
            (error, _) => error,
        })
    }

    fn combine(&self, left: Bytes, right: Bytes) -> Result<Bytes, ReduceError> {
        let account = match left.len() + right.len() {
            ..=COMBINED_AT_ONCE_BYTES => {
                Memory::new(SHARED_BYTES_MIN * 4).account(Role::Stage, Duration::ZERO)
            }
            _ => Memory::of(&self.modules).account(Role::Stage, MEMORY_WAIT_MAX),
        };
        match self.combined([left, right], &account) {
            Ok(combined) => Self::unless_too_large(combined),
            Err(error) if account.is_busy(&error) => {
                Err(ReduceError::Stated(RequestError::Busy { shard: ShardId::META }))
            }
            Err(error) => Err(refused(error)),
        }
    }

    fn encode_partial(&self, partial: &Bytes) -> Vec<u8> {
        partial.to_vec()
    }

    fn decode_partial(&self, partial: Bytes) -> Result<Bytes, ReduceError> {
        Ok(partial)
    }
}

pub(crate) fn encode(of: &impl Serialize) -> Vec<u8> {
    // Serialization cannot fail, because all map keys are strings.
    serde_json::to_vec(of).unwrap_or_default()
}

/// Appends an Arrow IPC stream to `out`. The result stays charged until it is dropped.
fn to_ipc(
    mut out: Vec<u8>,
    schema: &SchemaRef,
    (batches, mut charge): Batches,
    accesses: Option<Accesses>,
) -> Result<Bytes> {
    let bytes: usize = batches.iter().map(widths::of_batch).sum();
    charge.resize(bytes * ENCODED_COPIES)?;
    out.reserve(bytes + bytes / 16);
    let mut writer = StreamWriter::try_new(out, schema)?;
    for batch in batches {
        writer.write(&batch)?;
    }
    let mut bytes = writer.into_inner()?;
    if let Some(accesses) = accesses {
        accesses.append_to(&mut bytes);
    }
    Ok(Bytes::from_owner(Charged { bytes, _charge: charge }))
}

struct Charged {
    bytes: Vec<u8>,
    _charge: Charge,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The batches of an Arrow IPC stream, under `schema`. Planned and rebuilt operators agree on the
/// types of their columns, but not always on the names, or on which can be null.
pub(crate) fn from_ipc(bytes: Bytes, schema: &SchemaRef) -> Result<Vec<RecordBatch>> {
    let batches = StreamReader::try_new(Cursor::new(bytes), None)?.map(|batch| {
        let (_, columns, rows) = batch?.into_parts();
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        RecordBatch::try_new_with_options(Arc::clone(schema), columns, &options)
    });
    Ok(batches.collect::<Result<_, _>>()?)
}

pub(crate) fn refused(error: DataFusionError) -> ReduceError {
    let reason = match error.find_root() {
        DataFusionError::ResourcesExhausted(_) => format!("{}; {MEMORY_ADVICE}", words(&error)),
        _ => words(&error),
    };
    ReduceError::Refused { reason }
}

impl std::fmt::Display for Stage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Ok(stage) = self.plan() else { return write!(f, "stage {}", self.request.stage) };
        displayable(stage.plan.as_ref()).indent(false).fmt(f)?;
        if stage.scan.has_plain_keys() && *stage.keys != KeySet::of(&stage.scan.keys) {
            writeln!(f, "reads only the keys {}", stage.keys)?;
        }
        if stage.key_limit.is_some() {
            writeln!(f, "reads in the order of the primary key")?;
        }
        if let Some(lookup) = &self.request.lookup {
            writeln!(f, "uses the index {lookup}")?;
        }
        if let Some(reason) = &self.no_index {
            writeln!(f, "uses no index: {reason}")?;
        }
        Ok(())
    }
}
