//! Compiles expressions into the programs that shards evaluate.
//!
//! Only the operations that depend on the stored row become part of a program. The node computes
//! everything else, with any function, and passes it as arguments.

use breccia_postgres_values::{Error, Modifier, Pattern, Result, Type, Value, cast, meter};
use breccia_schema::limits::PROGRAM_NODES_MAX;
use breccia_schema::{Assignment, Function, Program, Schema};

use super::{Change, row_width};
use crate::tree::{ColumnId, Expr, ExprKind, RoutineRef, When};
use crate::{Scope, TableColumn, UserTable, evaluate};

/// A filter and assignments as programs.
#[derive(Debug)]
pub struct Compiled {
    /// The condition that the stored row must meet.
    pub filter: Option<Program>,
    /// The new values.
    pub assignments: Vec<Assignment>,
    arguments: Vec<Argument>,
    /// The arguments that follow `arguments`, and differ from row to row.
    pub(crate) row_arguments: Vec<Expr>,
}

#[derive(Clone, Debug)]
struct Argument {
    value: Expr,
    /// The modifier of the column to which the value is assigned, if it is.
    modifier: Modifier,
}

/// The arguments that programs can have.
#[derive(Clone, Copy, Default, PartialEq)]
enum Arguments {
    #[default]
    None,
    /// Those that are the same for all rows, and others for each row.
    Any,
    /// One list, in which even a volatile value needs to be computed only once.
    ForOneRow,
}

#[derive(Clone, Default)]
pub(super) struct Compiler<'a> {
    columns: &'a [TableColumn],
    /// The position of `_key`, which follows the columns of the schema.
    key: usize,
    schema: Option<&'a Schema>,
    /// The columns whose values cannot change while a row keeps its key.
    fixed: &'a [usize],
    allowed: Arguments,
    arguments: Vec<Argument>,
    row_arguments: Vec<Expr>,
    first_row_argument: usize,
    /// Whether the current operand may be skipped. It must then not fail ahead of time.
    is_conditional: bool,
    bindings: Vec<Binding>,
    nodes: usize,
}

#[derive(Clone)]
struct Binding {
    column: ColumnId,
    value: Shared,
}

/// A program that is copied for each use.
#[derive(Clone)]
struct Shared {
    program: Program,
    nodes: usize,
}

/// Compiles an expression without parameters, whose `ColumnId`s are positions in a schema.
pub(crate) fn compile(expr: &Expr) -> Result<Program> {
    let program = Compiler { key: usize::MAX, ..Compiler::default() }.expr(expr)?;
    program.validate()?;
    Ok(program)
}

/// Whether an expression has one value for all rows, which needs no query.
pub(super) fn is_invariant(expr: &Expr) -> bool {
    !reads_rows(expr) && !expr.is_volatile()
}

fn reads_rows(expr: &Expr) -> bool {
    expr.contains(&|part| matches!(part.kind, ExprKind::Column(_) | ExprKind::Subquery(_)))
}

impl Compiled {
    /// Computes the arguments that all rows share.
    ///
    /// # Errors
    /// An argument fails. It may be unreachable, so only the general form can tell the outcome.
    pub fn arguments(&self, parameters: &[Value], scope: &Scope<'_>) -> Result<Vec<Value>> {
        let compute = |Argument { value: expr, modifier }: &Argument| {
            let value = evaluate(expr, &[], parameters, scope)?;
            let value = cast::apply_modifier(value, expr.ty, *modifier, false)?;
            meter::retain(value.size_bytes()).map(|()| value)
        };
        self.arguments.iter().map(compute).collect()
    }

    /// The expressions that the node computes.
    pub(super) fn inputs(&self) -> impl Iterator<Item = &Expr> {
        self.arguments.iter().map(|argument| &argument.value).chain(&self.row_arguments)
    }

    /// Compiles the change of an upsert, whose arguments are computed without a query.
    pub(crate) fn for_upsert(table: &UserTable, change: &Change) -> Option<Self> {
        let compiled = Compiler::new(table).change(&change.conditions(), change)?;
        (!compiled.row_arguments.iter().any(Expr::has_subquery)).then_some(compiled)
    }
}

impl<'a> Compiler<'a> {
    pub(super) fn new(table: &'a UserTable) -> Self {
        Self {
            columns: &table.columns,
            key: row_width(table) - 1,
            schema: table.schema.as_deref(),
            allowed: Arguments::Any,
            ..Self::default()
        }
    }

    pub(super) fn for_one_row(self) -> Self {
        Self { allowed: Arguments::ForOneRow, ..self }
    }

    pub(super) fn with_fixed(self, fixed: &'a [usize]) -> Self {
        Self { fixed, ..self }
    }

    /// Whether a concurrent write to the row could change the expression's value.
    pub(super) fn needs_row(&self, expr: &Expr) -> bool {
        expr.contains(&|part| {
            let ExprKind::Column(id) = part.kind else { return false };
            (id.index() < self.columns.len() && !self.fixed.contains(&id.index()))
                || self.bindings.iter().any(|binding| binding.column == id)
        })
    }

    /// Compiles the assignments, with `conditions` as their filter, unless anything does not fit.
    pub(super) fn change(self, conditions: &[&Expr], change: &Change) -> Option<Compiled> {
        let is_possible = !change.moves_rows
            && change.identities.is_empty()
            && !change.has_subscripts()
            && self.schema.map_or(conditions.is_empty(), |schema| !change.regenerates(schema));
        if !is_possible {
            return None;
        }
        let compiled = self.clone().programs(conditions, change)?;
        if compiled.arguments.is_empty() || compiled.row_arguments.is_empty() {
            return Some(compiled);
        }
        Self { first_row_argument: compiled.arguments.len(), ..self }.programs(conditions, change)
    }

    fn programs(mut self, conditions: &[&Expr], change: &Change) -> Option<Compiled> {
        let mut assignments = Vec::new();
        for super::Assignment { columns, value, .. } in &change.assignments {
            let [column] = *columns.as_slice() else { return None };
            let modifier = self.columns.get(column).filter(|_| column < self.key)?.modifier;
            let program = if is_invariant(value) {
                self.argument(value, modifier)
            } else {
                self.expr(value).ok()?
            };
            program.validate().ok()?;
            assignments.push(Assignment { column, program });
        }
        self.is_conditional = true;
        let mut parts: Vec<_> =
            conditions.iter().map(|it| self.expr(it).ok()).collect::<Option<_>>()?;
        let filter = if parts.len() > 1 { Some(Program::And(parts)) } else { parts.pop() };
        filter.iter().try_for_each(Program::validate).ok()?;
        let Self { arguments, row_arguments, .. } = self;
        Some(Compiled { filter, assignments, arguments, row_arguments })
    }

    fn expr(&mut self, expr: &Expr) -> Result<Program> {
        self.spend(1)?;
        if let Some(program) = self.leaf(expr)? {
            return Ok(program);
        }
        let was_conditional = self.is_conditional;
        self.is_conditional |= matches!(
            expr.kind,
            ExprKind::And(_) | ExprKind::Or(_) | ExprKind::Case { .. } | ExprKind::Coalesce(_)
        );
        let program = self.operation(expr);
        self.is_conditional = was_conditional;
        program
    }

    fn leaf(&mut self, expr: &Expr) -> Result<Option<Program>> {
        if let ExprKind::Column(id) = expr.kind {
            if let Some(binding) = self.bindings.iter().rfind(|it| it.column == id).cloned() {
                return self.copy(&binding.value).map(Some);
            }
            if id.index() <= self.key {
                let is_key = id.index() == self.key;
                return Ok(Some(if is_key { Program::Key } else { Program::Column(id.index()) }));
            }
        }
        let scalar = Type::of(expr.ty.scalar);
        if scalar == Type::RECORD || scalar.is_object() {
            return Err(unfit(&format!("a value of type {scalar}")));
        }
        let is_safe = !self.is_conditional || matches!(expr.kind, ExprKind::Column(_));
        Ok(Some(match (&expr.kind, self.allowed) {
            (ExprKind::Constant(value), Arguments::None) => Program::Constant(value.clone()),
            (_, Arguments::ForOneRow) if !reads_rows(expr) => self.argument(expr, Modifier::NONE),
            (_, Arguments::Any) if is_invariant(expr) => self.argument(expr, Modifier::NONE),
            (_, Arguments::Any) if is_safe && !self.needs_row(expr) => {
                self.row_arguments.push(expr.clone());
                Program::Argument(self.first_row_argument + self.row_arguments.len() - 1)
            }
            _ => return Ok(None),
        }))
    }

    fn argument(&mut self, value: &Expr, modifier: Modifier) -> Program {
        self.arguments.push(Argument { value: value.clone(), modifier });
        Program::Argument(self.arguments.len() - 1)
    }

    // The arms only delegate, which keeps the frames of this recursion small without optimization.
    fn operation(&mut self, expr: &Expr) -> Result<Program> {
        match &expr.kind {
            ExprKind::Call { routine, arguments } => self.call(*routine, arguments, expr.ty),
            ExprKind::Cast(operand) => self.cast(operand, expr),
            ExprKind::And(operands) => self.all(operands).map(Program::And),
            ExprKind::Or(operands) => self.all(operands).map(Program::Or),
            ExprKind::Coalesce(operands) => self.all(operands).map(Program::Coalesce),
            ExprKind::Array(items) => self.all(items).map(Program::Array),
            ExprKind::Not(operand) => self.expr(operand).map(not),
            ExprKind::IsNull(operand) => self.expr(operand).map(is_null),
            ExprKind::IsTruth { operand, truth } => self.expr(operand).map(|operand| {
                let test = if *truth { operand } else { not(operand) };
                Program::Coalesce(vec![test, Program::Constant(false.into())])
            }),
            ExprKind::IsDistinct { operator, left, right } => self.distinct(*operator, left, right),
            ExprKind::NullIf { operator, left, right } => self.null_if(*operator, left, right),
            ExprKind::Case { branches, otherwise } => self.case(branches, otherwise),
            ExprKind::Extreme { is_greatest, arguments } => self.all(arguments).map(|arguments| {
                Program::Extreme { is_greatest: *is_greatest, ty: expr.ty, arguments }
            }),
            ExprKind::Quantified { operator, is_all, left, array } => {
                self.quantified(*operator, *is_all, left, array)
            }
            ExprKind::Let { column, value, body } => self.bind(*column, value, body),
            ExprKind::Subscript { .. } | ExprKind::Slice { .. } => Err(unfit("a subscript")),
            ExprKind::Row { .. } | ExprKind::Field { .. } => Err(unfit("a record")),
            _ => Err(unfit("a value from outside the row")),
        }
    }

    fn all(&mut self, exprs: &[Expr]) -> Result<Vec<Program>> {
        let mut programs = Vec::new();
        for expr in exprs {
            programs.push(self.expr(expr)?);
        }
        Ok(programs)
    }

    fn call(&mut self, routine: RoutineRef, arguments: &[Expr], result: Type) -> Result<Program> {
        let function = self.function(routine, &crate::evaluate::types_of(arguments), result)?;
        Ok(Program::Call { function, arguments: self.all(arguments)? })
    }

    fn cast(&mut self, operand: &Expr, target: &Expr) -> Result<Program> {
        let Expr { ty, modifier, .. } = *target;
        let impossible = || unfit(&format!("a cast from {} to {ty}", operand.ty));
        let from = if operand.ty.is_enum() { Type::TEXT } else { operand.ty };
        if ty.enumeration().is_some() || from.enumeration().is_some() {
            return Err(impossible());
        }
        let program = self.expr(operand)?.cast(from, ty).ok_or_else(impossible)?;
        if modifier == Modifier::NONE {
            return Ok(program);
        }
        Ok(Program::Fit { operand: Box::new(program), ty, modifier, is_explicit: true })
    }

    fn distinct(&mut self, equals: RoutineRef, left: &Expr, right: &Expr) -> Result<Program> {
        let function = self.function(equals, &[left.ty, right.ty], Type::BOOL)?;
        let left = self.share(left)?;
        let right = self.share(right)?;
        let arguments = vec![self.copy(&left)?, self.copy(&right)?];
        let are_null = Program::And(vec![is_null(left.program), is_null(right.program)]);
        Ok(not(Program::Coalesce(vec![Program::Call { function, arguments }, are_null])))
    }

    fn null_if(&mut self, equals: RoutineRef, left: &Expr, right: &Expr) -> Result<Program> {
        let function = self.function(equals, &[left.ty, right.ty], Type::BOOL)?;
        let left = self.share(left)?;
        let arguments = vec![self.copy(&left)?, self.expr(right)?];
        let is_equal = Program::Call { function, arguments };
        Ok(choice(is_equal, Program::Constant(Value::Null), left.program))
    }

    fn case(&mut self, branches: &[When], otherwise: &Expr) -> Result<Program> {
        let mut program = self.expr(otherwise)?;
        for When { condition, result } in branches.iter().rev() {
            program = choice(self.expr(condition)?, self.expr(result)?, program);
            // Each branch deepens the program.
            program.validate()?;
        }
        Ok(program)
    }

    fn quantified(
        &mut self,
        operator: RoutineRef,
        is_all: bool,
        left: &Expr,
        array: &Expr,
    ) -> Result<Program> {
        let types = [left.ty, array.ty.element().unwrap_or(array.ty)];
        let function = self.function(operator, &types, Type::BOOL)?;
        let left = Box::new(self.expr(left)?);
        Ok(Program::Quantified { function, is_all, left, array: Box::new(self.expr(array)?) })
    }

    fn bind(&mut self, column: ColumnId, value: &Expr, body: &Expr) -> Result<Program> {
        let value = self.share(value)?;
        self.bindings.push(Binding { column, value });
        let body = self.expr(body);
        self.bindings.pop();
        body
    }

    fn share(&mut self, expr: &Expr) -> Result<Shared> {
        let before = self.nodes;
        let program = self.expr(expr)?;
        Ok(Shared { program, nodes: self.nodes - before })
    }

    fn copy(&mut self, shared: &Shared) -> Result<Program> {
        self.spend(shared.nodes).map(|()| shared.program.clone())
    }

    /// Copies could otherwise make the program for a short text grow exponentially.
    fn spend(&mut self, nodes: usize) -> Result<()> {
        self.nodes += nodes;
        if self.nodes > PROGRAM_NODES_MAX { Err(crate::syntax::too_complex()) } else { Ok(()) }
    }

    fn function(&self, mut routine: RoutineRef, types: &[Type], result: Type) -> Result<Function> {
        let mut given = types;
        // Programs cannot contain enums, whose values are equal if their labels are.
        if matches!(routine.name, "=" | "<>") && types.iter().all(|ty| ty.is_enum()) {
            let is_on_text = |it: &RoutineRef| it.arguments == [Pattern::Exact(Type::TEXT); 2];
            routine =
                RoutineRef::named(routine.name).into_iter().find(is_on_text).unwrap_or(routine);
            given = &[Type::TEXT; 2];
        }
        let is_allowed =
            |it: &Function| self.allowed == Arguments::None || !it.is_for_definitions();
        Function::new(routine.0, given, result).filter(is_allowed).ok_or_else(|| {
            let types = Vec::from_iter(types.iter().map(Type::to_string)).join(", ");
            unfit(&format!("calling {}({types})", routine.name))
        })
    }
}

fn not(operand: Program) -> Program {
    Program::Not(Box::new(operand))
}

fn is_null(operand: Program) -> Program {
    Program::IsNull(Box::new(operand))
}

fn choice(condition: Program, then: Program, otherwise: Program) -> Program {
    let condition = Box::new(condition);
    Program::If { condition, then: Box::new(then), otherwise: Box::new(otherwise) }
}

/// Only a constraint reports this error, because a statement has its general form.
fn unfit(what: &str) -> Error {
    Error::unsupported(format_args!("{what} in a check constraint"))
}
