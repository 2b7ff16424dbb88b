//! Statements that have been parsed and analyzed.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use breccia_postgres_dialect::catalog::PreparedEntry;
use breccia_postgres_dialect::effects::{Projection, Split};
use breccia_postgres_dialect::statement::{Command, Part};
use breccia_postgres_dialect::syntax::Place;
use breccia_postgres_dialect::tree::{Body, Expr, ExprKind, Output, Query, Source};
use breccia_postgres_dialect::write::Write;
use breccia_postgres_dialect::{Analyzed, Budget, Catalog, Scope, Statement, local};
use breccia_postgres_values::{Context, Error, Result, SqlState, Timestamp, Type, Value, meter};
use breccia_resources::memory::Reservation;

use crate::limits::EXCERPT_CHARS_MAX;
use crate::settings::Settings;

/// Light work takes microseconds and little stack, so it runs on the connection's own task.
const LIGHT_TEXT_BYTES_MAX: usize = 256;
const LIGHT_BRACKETS_MAX: usize = 3;
const LIGHT_EXPRESSIONS_MAX: usize = 256;
pub(crate) const LIGHT_VALUES_BYTES_MAX: usize = 4 << 10;

/// The size of the syntax trees after which the rest of a script is left for later.
const PART_BYTES: usize = 4 << 20;

/// A connection's prepared statements by name. The unnamed statement has the empty name.
pub(crate) type Statements = BTreeMap<String, NamedStatement>;

#[derive(Clone)]
pub(crate) struct NamedStatement {
    pub(crate) prepared: Arc<Prepared>,
    pub(crate) prepared_at: Timestamp,
    pub(crate) is_from_sql: bool,
    pub(crate) _memory: Arc<Reservation>,
}

/// A statement that is ready to be bound. It does not keep its syntax tree, which is much larger
/// than its text and is needed again only if the catalog changes.
#[derive(Clone)]
pub(crate) struct Prepared {
    pub(crate) script: Arc<Script>,
    /// The statement's position in the script.
    pub(crate) index: usize,
    /// `None` for a plain query or write, and for an empty statement.
    pub(crate) command: Option<Command>,
    /// The query that the statement is or contains.
    pub(crate) plan: Option<Arc<Plan>>,
    /// The write that the statement is or contains.
    pub(crate) write: Option<Arc<WritePlan>>,
    /// The types of the parameters that the client binds.
    pub(crate) parameter_types: Vec<Type>,
    /// The further parameters of a shared plan, which stand for literals of the text.
    pub(crate) literals: Arc<[Value]>,
    /// The size of a shared plan. Whatever can keep it beyond its eviction is charged for it.
    pub(crate) shared_bytes: usize,
    /// The time and the zone in which a statement of the connection was prepared.
    pub(crate) context: Option<Context>,
}

/// The SQL text of one message.
pub(crate) struct Script {
    pub(crate) text: String,
    /// Whether the text has the first character of a placeholder anywhere.
    pub(crate) may_have_placeholders: bool,
    /// The hash of the text's outline, if it is one query or write.
    pub(crate) fingerprint: OnceLock<u64>,
    _memory: Reservation,
}

/// An analyzed query.
pub(crate) struct Plan {
    pub(crate) analyzed: Arc<Analyzed>,
    pub(crate) columns: Arc<[Output]>,
    pub(crate) is_local: bool,
    /// The two steps in which the query runs, if its outputs call sequence functions.
    pub(crate) split: Option<(Arc<Plan>, Arc<Projection>)>,
    /// Whether translating the query, or running it if it is local, is light work.
    pub(crate) is_light: bool,
    pub(crate) names: Namespace,
    pub(crate) memory: Reservation,
}

/// An analyzed `insert`, `update` or `delete`.
pub(crate) struct WritePlan {
    pub(crate) analyzed: Arc<Write>,
    pub(crate) names: Namespace,
    pub(crate) memory: Reservation,
}

/// The state in which the names of a statement were resolved.
#[derive(Clone)]
pub(crate) struct Namespace {
    catalog: Weak<Catalog>,
    search_path: Option<Arc<str>>,
}

impl NamedStatement {
    pub(crate) fn entry(&self, name: &str) -> PreparedEntry {
        let columns = self.prepared.columns().filter(|_| self.prepared.command.is_none());
        PreparedEntry {
            name: name.to_owned(),
            statement: self.prepared.script.excerpt(),
            prepared_at: self.prepared_at,
            parameter_types: self.prepared.parameter_types.clone(),
            result_types: columns.map(|columns| columns.iter().map(|column| column.ty).collect()),
            is_from_sql: self.is_from_sql,
        }
    }
}

impl Prepared {
    /// The statement at `index` of a script, before it has a command or a plan.
    pub(crate) fn empty(script: &Arc<Script>, index: usize) -> Self {
        Self {
            script: Arc::clone(script),
            index,
            command: None,
            plan: None,
            write: None,
            parameter_types: Vec::new(),
            literals: Arc::default(),
            shared_bytes: 0,
            context: None,
        }
    }

    /// Returns all parameters of the plan, given those that the client has bound.
    pub(crate) fn with_literals(&self, bound: Arc<[Value]>) -> Arc<[Value]> {
        if self.literals.is_empty() {
            bound
        } else if bound.is_empty() {
            Arc::clone(&self.literals)
        } else {
            bound.iter().chain(&*self.literals).cloned().collect()
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.command.is_none() && self.plan.is_none() && self.write.is_none()
    }

    /// Returns the columns of the query, or those of the write's `returning`.
    pub(crate) fn columns(&self) -> Option<Arc<[Output]>> {
        match &self.write {
            Some(write) => write.analyzed.outputs.clone(),
            None => self.plan.as_ref().map(|plan| Arc::clone(&plan.columns)),
        }
    }

    /// Returns the types of the parameters in the text of the query or the write.
    pub(crate) fn inner_types(&self) -> Result<&[Type]> {
        let types = match &self.write {
            Some(write) => write.analyzed.parameters.as_slice(),
            None => self.plan()?.analyzed.parameters.as_slice(),
        };
        Ok(types.get(..types.len() - self.literals.len()).unwrap_or_default())
    }

    /// Returns those types for another analysis. An enum may have other labels by now.
    pub(crate) fn present_types(&self, catalog: &Catalog) -> Result<Vec<Option<Type>>> {
        let present =
            |ty: &Type| ty.enumeration().and_then(|_| catalog.enumeration(ty.oid())).unwrap_or(*ty);
        Ok(self.inner_types()?.iter().map(present).map(Some).collect())
    }

    pub(crate) fn plan(&self) -> Result<&Arc<Plan>> {
        self.plan.as_ref().ok_or_else(|| Error::internal("the statement has no query"))
    }

    /// Returns the query or the write within `declare` or `prepare` as a statement of its own.
    pub(crate) fn inner_query(&self) -> Result<Arc<Self>> {
        let parameter_types = self.inner_types()?.to_vec();
        Ok(Arc::new(Self { command: None, parameter_types, ..self.clone() }))
    }
}

impl Script {
    pub(crate) fn new(text: String, memory: Reservation) -> Self {
        Self {
            may_have_placeholders: text.contains('$') || text.contains('?'),
            text,
            fingerprint: OnceLock::new(),
            _memory: memory,
        }
    }

    /// Parses the next statements. Their memory is not charged.
    pub(crate) fn part(&self, from: Place) -> Result<Part> {
        Part::parse(&self.text, from, PART_BYTES)
    }

    /// Parses the first statements, and checks the syntax of all others.
    pub(crate) fn first_part(&self) -> Result<Part> {
        let first = self.part(Place::START)?;
        let mut held = meter::Hold::default();
        let mut rest = first.rest;
        while let Some(from) = rest {
            held.grow_to(first.size_bytes)?;
            rest = self.part(from)?.rest;
        }
        Ok(first)
    }

    /// Parses one statement again, and charges it until the computation ends.
    pub(crate) fn statement(&self, mut index: usize) -> Result<Statement> {
        let mut rest = Some(Place::START);
        while let Some(from) = rest {
            let mut part = self.part(from)?;
            if index < part.statements.len() {
                meter::retain(part.size_bytes)?;
                return Ok(part.statements.swap_remove(index));
            }
            index -= part.statements.len();
            rest = part.rest;
        }
        Err(Error::internal("the script lacks the statement"))
    }

    /// Whether parsing and analyzing the text is light work.
    pub(crate) fn is_light(&self) -> bool {
        self.text.len() <= LIGHT_TEXT_BYTES_MAX
            && self.text.matches(['(', '[']).count() <= LIGHT_BRACKETS_MAX
            && !may_have_large_exponent(&self.text)
    }

    /// An upper bound on the memory of the tokens and the syntax tree, without parsing the text. A
    /// run of letters or of digits is at most one token.
    pub(crate) fn syntax_bytes(&self) -> usize {
        const BYTES_PER_TOKEN: usize = 256;
        const TEXT_COPIES: usize = 2;
        let runs = self.text.as_bytes().chunk_by(|a, b| {
            (a.is_ascii_alphabetic() && b.is_ascii_alphabetic())
                || (a.is_ascii_digit() && b.is_ascii_digit())
        });
        runs.filter(|run| *run != b" ").count() * BYTES_PER_TOKEN + self.text.len() * TEXT_COPIES
    }

    pub(crate) fn excerpt(&self) -> String {
        self.text.chars().take(EXCERPT_CHARS_MAX).collect()
    }
}

impl Plan {
    /// Charges an estimate of the plan's size to `budget`, which may wait, and then to `memory`.
    pub(crate) fn new(
        analyzed: Analyzed,
        names: Namespace,
        memory: Reservation,
        budget: &dyn Budget,
    ) -> Result<Self> {
        let query = &analyzed.query;
        let mut expressions = 0;
        let mut constant_bytes = 0;
        let mut is_light = reads_one_table_at_most(query);
        query.walk(&mut |expr| {
            expressions += 1;
            is_light &= is_cheap(expr);
            if let ExprKind::Constant(value) = &expr.kind {
                constant_bytes += value.size_bytes();
            }
        });
        let tree_bytes = expressions * size_of::<Expr>() + size_of_val(&*query.outputs);
        // The row executor keeps its own plan beside the tree.
        let bytes = 3 * (size_of::<Self>() + tree_bytes) + constant_bytes;
        budget.charge(bytes)?;
        memory.set(bytes);
        let plan_source = |Split { source, projection }| {
            let source = Self::new(source, names.clone(), memory.account().reservation(), budget)?;
            Ok::<_, Error>((Arc::new(source), projection))
        };
        Ok(Self {
            split: Split::of(&analyzed).map(plan_source).transpose()?,
            columns: query.outputs.as_slice().into(),
            is_local: local::can_run(&analyzed),
            is_light: is_light
                && expressions <= LIGHT_EXPRESSIONS_MAX
                && constant_bytes <= LIGHT_VALUES_BYTES_MAX,
            analyzed: Arc::new(analyzed),
            names,
            memory,
        })
    }
}

impl WritePlan {
    /// Charges the plan's size to `budget`, which may wait, and then to `memory`.
    pub(crate) fn new(
        analyzed: Write,
        names: Namespace,
        memory: Reservation,
        budget: &dyn Budget,
    ) -> Result<Arc<Self>> {
        let bytes = analyzed.size_bytes();
        budget.charge(bytes)?;
        memory.set(bytes);
        Ok(Arc::new(Self { analyzed: Arc::new(analyzed), names, memory }))
    }
}

/// Returns the scope for analyzing a statement again. Its literals keep their meaning, so they are
/// read at the time and in the zone of `context`.
pub(crate) fn as_prepared<'a>(scope: &Scope<'a>, context: Option<&'a Context>) -> Scope<'a> {
    Scope { context: context.unwrap_or(scope.context), ..*scope }
}

impl Namespace {
    pub(crate) fn new(catalog: &Arc<Catalog>, settings: &Settings) -> Self {
        Self {
            catalog: Arc::downgrade(catalog),
            search_path: settings.values().search_path.clone(),
        }
    }

    pub(crate) fn is_current(&self, catalog: &Arc<Catalog>, settings: &Settings) -> bool {
        self.catalog.as_ptr() == Arc::as_ptr(catalog)
            && self.search_path == settings.values().search_path
    }
}

/// A literal as short as `1e131071` takes milliseconds to expand. Escapes and continuation lines
/// could hide one.
fn may_have_large_exponent(text: &str) -> bool {
    let is_exponent = |rest: &str| {
        rest.bytes().take_while(|byte| matches!(byte, b'0'..=b'9' | b'+' | b'_')).count() > 3
    };
    text.contains('\\')
        || (text.contains('\n') && text.contains('\''))
        || text.split(['e', 'E']).skip(1).any(is_exponent)
}

/// Whether a few bytes of input can stand for a very long value of this type.
pub(crate) fn can_expand(ty: Type) -> bool {
    matches!(Type::of(ty.scalar), Type::NUMERIC | Type::JSONB)
}

fn reads_one_table_at_most(query: &Query) -> bool {
    let Body::Select(select) = &query.body else { return false };
    query.ctes.is_empty()
        && select.set_calls.is_empty()
        && matches!(select.from, None | Some(Source::Table { .. }))
}

/// A call on constants is evaluated during translation, and can take any time.
fn is_cheap(expr: &Expr) -> bool {
    match &expr.kind {
        ExprKind::Call { routine, .. } => {
            matches!(routine.name, "=" | "<>" | "<" | "<=" | ">" | ">=" | "||" | "->" | "->>")
        }
        ExprKind::Quantified { operator, .. } => operator.name == "=",
        // Padding, and the quotes of nested arrays and records, turn a few bytes into megabytes.
        ExprKind::Cast(_) if Type::of(expr.ty.scalar) == Type::BPCHAR => false,
        ExprKind::Cast(operand) if operand.ty.is_array && !expr.ty.is_array => false,
        ExprKind::Cast(operand) => !can_expand(expr.ty) || operand.ty.category() == 'N',
        ExprKind::Row { .. } | ExprKind::Subquery(_) => false,
        _ => true,
    }
}

/// Fails if a client that was told about the columns `described` would misread the rows.
pub(crate) fn check_columns(described: &[Output], actual: &[Output]) -> Result<()> {
    let is_equal = |(a, b): (&Output, &Output)| {
        a.name == b.name && a.ty.oid() == b.ty.oid() && a.modifier == b.modifier
    };
    if described.len() == actual.len() && described.iter().zip(actual).all(is_equal) {
        return Ok(());
    }
    Err(changed_columns())
}

/// The error on which drivers prepare a statement again.
pub(crate) fn changed_columns() -> Error {
    Error::new(SqlState::FEATURE_NOT_SUPPORTED, "cached plan must not change result type")
}
