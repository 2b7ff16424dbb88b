//! Writes a typed expression as SQL, in the style of `pg_get_expr`.
//!
//! The text spells out every cast and the schemas of users' types, so it keeps its meaning in any
//! connection. Only the text for a
//! plan omits the types of constants, and the ends of long lists.

use breccia_postgres_values::{Context, Error, Modifier, Result, Type, Value};
use breccia_postgres_values::{quote_identifier, text};

use crate::analyze::{DOMAIN_CAST, TRY_CAST};
use crate::catalog::is_of_extension;
use crate::explain::ITEMS_MAX;
use crate::syntax::too_complex;
use crate::tree::{ColumnId, Expr, ExprKind, When};

/// The text of one expression. Shared operands are repeated, so it could grow exponentially.
const TEXT_BYTES_MAX: usize = 64 << 10;
const INLINED_NODES_MAX: usize = 1_000;

/// The functions that are called without parentheses.
const KEYWORDS: &str = "current_catalog current_date current_role current_timestamp current_user \
    localtime localtimestamp session_user system_user user";

pub(crate) struct Printer<'a> {
    pub columns: Columns<'a>,
    /// Whether most redundant parentheses are omitted.
    pub is_pretty: bool,
}

/// The source of the names in an expression.
#[derive(Clone, Copy)]
pub(crate) enum Columns<'a> {
    /// The columns of a table's definition, indexed by `ColumnId`.
    Table(&'a [breccia_schema::Column]),
    /// Returns the text of a column or a subquery in a plan.
    Plan(&'a dyn Fn(&Expr) -> Option<String>),
}

/// The strength with which an expression holds together, weakest first.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Strength {
    Or,
    And,
    Not,
    Operator,
    Sum,
    Product,
    Atom,
}

impl Strength {
    fn of(expr: &Expr) -> Self {
        match &expr.kind {
            ExprKind::Or(_) => Self::Or,
            ExprKind::And(_) => Self::And,
            ExprKind::Not(_) => Self::Not,
            ExprKind::IsNull(_)
            | ExprKind::IsTruth { .. }
            | ExprKind::IsDistinct { .. }
            | ExprKind::Quantified { .. } => Self::Operator,
            ExprKind::Call { routine, arguments } => match routine.name {
                "+" | "-" if arguments.len() == 2 => Self::Sum,
                "*" | "/" | "%" => Self::Product,
                name if name.contains(char::is_alphabetic) => Self::Atom,
                _ => Self::Operator,
            },
            ExprKind::Let { body, .. } => Self::of(body),
            _ => Self::Atom,
        }
    }
}

impl Printer<'_> {
    pub(crate) fn print(&self, expr: &Expr) -> Result<String> {
        self.operand(expr, Strength::Or)
    }

    fn operand(&self, expr: &Expr, required: Strength) -> Result<String> {
        let required = if self.is_pretty { required } else { Strength::Atom };
        let text = self.bare(expr)?;
        if text.len() > TEXT_BYTES_MAX {
            return Err(too_complex());
        }
        Ok(if Strength::of(expr) < required { format!("({text})") } else { text })
    }

    fn bare(&self, expr: &Expr) -> Result<String> {
        let atom = |operand: &Expr| self.operand(operand, Strength::Atom);
        let list = |operands: &[Expr]| self.join(operands, ", ", Strength::Or);
        Ok(match &expr.kind {
            ExprKind::Constant(Value::Array(_)) if self.is_plan() => self.items(expr)?,
            ExprKind::Constant(value) => self.constant(value, expr.ty)?,
            ExprKind::Column(_) | ExprKind::Subquery(_) => self.name(expr)?,
            ExprKind::Call { routine, arguments } => self.routine(expr, routine.name, arguments)?,
            ExprKind::Cast(operand) => self.cast(&atom(operand)?, expr.ty, expr.modifier),
            ExprKind::And(operands) => self.join(operands, " AND ", Strength::And)?,
            ExprKind::Or(operands) => self.join(operands, " OR ", Strength::Or)?,
            ExprKind::Not(operand) => match &operand.kind {
                ExprKind::IsNull(value) => format!("{} IS NOT NULL", atom(value)?),
                _ => format!("NOT {}", self.operand(operand, Strength::Not)?),
            },
            ExprKind::IsNull(operand) => format!("{} IS NULL", atom(operand)?),
            ExprKind::IsTruth { operand, truth } => {
                format!("{} IS {}", atom(operand)?, if *truth { "TRUE" } else { "FALSE" })
            }
            ExprKind::IsDistinct { left, right, .. } => {
                format!("{} IS DISTINCT FROM {}", atom(left)?, atom(right)?)
            }
            ExprKind::Case { branches, otherwise } => self.case(branches, otherwise)?,
            ExprKind::Coalesce(operands) => format!("COALESCE({})", list(operands)?),
            ExprKind::NullIf { left, right, .. } => {
                format!("NULLIF({}, {})", self.print(left)?, self.print(right)?)
            }
            ExprKind::Extreme { is_greatest, arguments } => {
                format!("{}({})", if *is_greatest { "GREATEST" } else { "LEAST" }, list(arguments)?)
            }
            ExprKind::Quantified { operator, is_all, left, array } => {
                let quantifier = if *is_all { "ALL" } else { "ANY" };
                format!("{} {} {quantifier} ({})", atom(left)?, operator.name, self.items(array)?)
            }
            ExprKind::Array(items) if items.is_empty() => {
                format!("ARRAY[]::{}", self.type_name(expr.ty, Modifier::NONE))
            }
            ExprKind::Array(items) => format!("ARRAY[{}]", list(items)?),
            ExprKind::Subscript { array, index } => {
                format!("({})[{}]", self.print(array)?, self.print(index)?)
            }
            ExprKind::Let { value, .. } if value.is_volatile() && !self.is_plan() => {
                return Err(Error::unsupported(
                    "a default that compares a random value several times",
                ));
            }
            ExprKind::Let { column, value, body } => self.bare(&inline(body, *column, value)?)?,
            _ if !self.is_plan() => {
                return Err(Error::unsupported("a row or a slice in a default or a check"));
            }
            ExprKind::Parameter(index) => format!("${}", index + 1),
            ExprKind::Row { fields, .. } => format!("ROW({})", list(fields)?),
            ExprKind::Field { record, index } => {
                format!("({}).f{}", self.print(record)?, index + 1)
            }
            ExprKind::Slice { array, lower, upper } => {
                let bound = |it: Option<&Expr>| it.map_or(Ok(String::new()), |it| self.print(it));
                format!(
                    "({})[{}:{}]",
                    self.print(array)?,
                    bound(lower.as_deref())?,
                    bound(upper.as_deref())?
                )
            }
        })
    }

    const fn is_plan(&self) -> bool {
        matches!(self.columns, Columns::Plan(_))
    }

    fn name(&self, expr: &Expr) -> Result<String> {
        let name = match (self.columns, &expr.kind) {
            (Columns::Plan(name_of), _) => name_of(expr),
            (Columns::Table(columns), ExprKind::Column(id)) => {
                columns.get(id.index()).map(|column| quote_identifier(&column.name).into_owned())
            }
            (Columns::Table(_), _) => None,
        };
        name.ok_or_else(|| Error::internal("no such column"))
    }

    fn join(&self, operands: &[Expr], separator: &str, required: Strength) -> Result<String> {
        let mut text = String::new();
        for operand in operands {
            if text.len() > TEXT_BYTES_MAX {
                return Err(too_complex());
            }
            text.push_str(if text.is_empty() { "" } else { separator });
            let is_enclosed =
                separator != ", " && matches!(operand.kind, ExprKind::Quantified { .. });
            text.push_str(
                &self.operand(operand, if is_enclosed { Strength::Atom } else { required })?,
            );
        }
        Ok(text)
    }

    fn constant(&self, value: &Value, ty: Type) -> Result<String> {
        let literal = match value {
            Value::Null => "NULL".to_owned(),
            Value::Bool(truth) => return Ok(truth.to_string()),
            _ => {
                let text = text::to_string(value, ty, &Context::default())?;
                let is_plain = matches!(value, Value::Int(_) | Value::Float(_) | Value::Numeric(_))
                    && text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
                if self.is_plan() && text.parse::<i64>().is_ok() && matches!(value, Value::Int(_)) {
                    return Ok(text);
                }
                if is_plain && (text.contains('.') || text.parse::<i32>().is_ok()) {
                    let natural = if text.contains('.') { Type::NUMERIC } else { Type::INT4 };
                    return Ok(if ty == natural || self.is_plan() {
                        text
                    } else {
                        self.cast(&text, ty, Modifier::NONE)
                    });
                }
                format!("'{}'", text.replace('\'', "''"))
            }
        };
        Ok(if ty == Type::UNKNOWN || self.is_plan() {
            literal
        } else {
            format!("{literal}::{}", self.type_name(ty, Modifier::NONE))
        })
    }

    fn cast(&self, operand: &str, ty: Type, modifier: Modifier) -> String {
        self.cast_to(operand, &self.type_name(ty, modifier))
    }

    fn routine(&self, expr: &Expr, name: &str, arguments: &[Expr]) -> Result<String> {
        Ok(match arguments {
            [operand, _] if name == TRY_CAST.name => {
                let ty = self.type_name(expr.ty, expr.modifier);
                format!("TRY_CAST({} AS {ty})", self.print(operand)?)
            }
            [operand, Expr { kind: ExprKind::Constant(domain), .. }, _]
                if name == DOMAIN_CAST.name =>
            {
                self.cast_to(&self.operand(operand, Strength::Atom)?, domain.text()?)
            }
            _ if is_of_extension(name) && !self.is_plan() => {
                format!("public.{}", self.call(name, arguments, Strength::Atom)?)
            }
            _ => self.call(name, arguments, Strength::of(expr))?,
        })
    }

    fn type_name(&self, ty: Type, modifier: Modifier) -> String {
        match ty.enumeration().filter(|_| !self.is_plan()) {
            Some(own) => format!("{}.{}", quote_identifier(&own.schema), ty.format(modifier)),
            None => ty.format(modifier),
        }
    }

    fn cast_to(&self, operand: &str, ty: &str) -> String {
        if self.is_pretty || self.is_plan() {
            format!("{operand}::{ty}")
        } else {
            format!("({operand})::{ty}")
        }
    }

    fn call(&self, name: &str, arguments: &[Expr], strength: Strength) -> Result<String> {
        Ok(match arguments {
            [] if KEYWORDS.split(' ').any(|keyword| keyword == name) => name.to_uppercase(),
            [only] if strength != Strength::Atom => {
                format!("{name} {}", self.operand(only, Strength::Atom)?)
            }
            [left, right] if strength != Strength::Atom => {
                let first = if strength == Strength::Operator { Strength::Atom } else { strength };
                let last =
                    if strength == Strength::Sum { Strength::Product } else { Strength::Atom };
                format!("{} {name} {}", self.operand(left, first)?, self.operand(right, last)?)
            }
            _ => {
                format!("{}({})", quote_identifier(name), self.join(arguments, ", ", Strength::Or)?)
            }
        })
    }

    fn case(&self, branches: &[When], otherwise: &Expr) -> Result<String> {
        let mut text = "CASE".to_owned();
        for When { condition, result } in branches {
            if text.len() > TEXT_BYTES_MAX {
                return Err(too_complex());
            }
            text += &format!(" WHEN {} THEN {}", self.print(condition)?, self.print(result)?);
        }
        Ok(format!("{text} ELSE {} END", self.print(otherwise)?))
    }

    /// Writes the list of `in` item by item, although analysis has made it one constant.
    fn items(&self, array: &Expr) -> Result<String> {
        let ExprKind::Constant(Value::Array(values)) = &array.kind else {
            return self.print(array);
        };
        let ty = array.ty.element().unwrap_or(array.ty);
        let items = values.iter().map(|value| Expr::constant(value.clone(), ty));
        if self.is_plan() && values.len() > ITEMS_MAX {
            let shown = Vec::from_iter(items.take(ITEMS_MAX));
            return Ok(format!("ARRAY[{}, …]", self.join(&shown, ", ", Strength::Or)?));
        }
        self.print(&Expr::new(ExprKind::Array(items.collect()), array.ty))
    }
}

/// Returns `body` with a copy of `value` for each use of `column`.
fn inline(body: &Expr, column: ColumnId, value: &Expr) -> Result<Expr> {
    let mut value_nodes = 0_usize;
    value.walk(&mut |_| value_nodes += 1);
    let mut nodes = 0;
    let mut body = body.clone();
    let mut pending = vec![&mut body];
    while let Some(expr) = pending.pop() {
        if expr.kind == ExprKind::Column(column) {
            nodes += value_nodes;
            expr.clone_from(value);
        } else {
            nodes += 1;
            pending.extend(expr.children_mut());
        }
        if nodes > INLINED_NODES_MAX {
            return Err(too_complex());
        }
    }
    Ok(body)
}
