//! Casts, the types of literals and parameters, and the common type of several values.

use breccia_postgres_values::cast::{self, coercion};
use breccia_postgres_values::{
    Coercion, Context, Modifier, Numeric, Result, SqlState, Type, Value, text,
};

use super::analyzer::Analyzer;
use super::user_types::{NamedType, constrained};
use super::{UNTYPED_LIST, fail};
use crate::evaluate::Environment;
use crate::syntax::ast::{Kind, Node, TypeName};
use crate::syntax::syntax_error;
use crate::tree::{Expr, ExprKind};

/// A conversion that is applied to a constant during the analysis, instead of becoming a cast.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Folding {
    /// Only the type changes.
    Relabel,
    /// A string is read as a value of the type.
    Parse,
    /// A cast that depends on no setting.
    Cast,
}

impl Folding {
    pub(crate) fn of(from: Type, to: Type, context: Coercion) -> Option<Self> {
        match (from, from.category(), to.category()) {
            // A table's name can exceed 63 bytes, and `relname = '…'` must still find it.
            (Type::UNKNOWN, ..) if to == Type::NAME && context == Coercion::Implicit => {
                Some(Self::Relabel)
            }
            (Type::UNKNOWN, ..) => Some(Self::Parse),
            (_, 'N', 'N') | (_, 'S', 'S') if !to.is_object() => Some(Self::Cast),
            _ => None,
        }
    }

    pub(crate) fn apply(
        self,
        value: &Value,
        from: Type,
        to: Type,
        context: &Context,
    ) -> Result<Value> {
        match self {
            Self::Relabel => Ok(value.clone()),
            Self::Parse => text::parse(value.text()?, to, context),
            Self::Cast => cast::cast(value.clone(), from, to, context),
        }
    }
}

impl<'a> Analyzer<'a> {
    pub(super) fn cast(&mut self, operand: &'a Node, name: &TypeName) -> Result<Expr> {
        let NamedType { ty, modifier, domain } = self.named_type(name)?;
        let expr = match &*operand.kind {
            Kind::Array(items) if ty.is_array => self.array(items, ty.element()),
            _ => self.expr(operand),
        }?;
        let mut expr = self.convert_for(expr, ty, modifier, Coercion::Explicit)?;
        if expr.modifier != modifier {
            expr = Expr { kind: ExprKind::Cast(Box::new(expr)), ty, modifier };
        }
        match domain {
            Some(domain) => constrained(expr, &domain),
            None => Ok(expr),
        }
    }

    /// Converts the argument of a clause or a keyword to the type that it requires.
    pub(super) fn assign(&mut self, expr: Expr, ty: Type, place: &str) -> Result<Expr> {
        if coercion(expr.ty, ty).is_none_or(|least| least > Coercion::Assignment) {
            return fail(
                SqlState::DATATYPE_MISMATCH,
                format!("argument of {place} must be type {ty}, not type {}", expr.ty),
            );
        }
        self.convert(expr, ty, Coercion::Assignment)
    }

    pub(super) fn coerce(&mut self, expr: &mut Expr, ty: Type) -> Result<()> {
        if expr.ty != ty {
            *expr = self.convert(std::mem::replace(expr, null()), ty, Coercion::Implicit)?;
        }
        Ok(())
    }

    /// Makes a literal or a parameter `text` if nothing has decided its type.
    pub(super) fn settle(&mut self, expr: &mut Expr) -> Result<()> {
        self.coerce(expr, or_text(expr.ty))
    }

    /// Prepares a value for sorting or grouping.
    pub(super) fn settle_key(&mut self, expr: &mut Expr) -> Result<()> {
        self.settle(expr)?;
        check_ordered(expr.ty)
    }

    /// Converts a value to a type whose modifier the caller applies. An interval's fields decide
    /// how a literal is read.
    pub(super) fn convert_for(
        &mut self,
        expr: Expr,
        ty: Type,
        modifier: Modifier,
        context: Coercion,
    ) -> Result<Expr> {
        let has_fields = ty == Type::INTERVAL && modifier.interval_fields().is_some();
        if has_fields && expr.ty == Type::UNKNOWN {
            if let ExprKind::Constant(Value::Text(text)) = &expr.kind {
                return self.constant(text::parse_for(text, ty, modifier, self.scope.context)?, ty);
            }
            if self.is_constant(&expr) {
                self.give_up_lifting();
            }
        }
        self.convert(expr, ty, context)
    }

    pub(super) fn convert(&mut self, expr: Expr, ty: Type, context: Coercion) -> Result<Expr> {
        if expr.ty == ty {
            return Ok(expr);
        }
        if ty == Type::UNKNOWN || coercion(expr.ty, ty).is_none_or(|least| least > context) {
            return fail(SqlState::CANNOT_COERCE, format!("cannot cast type {} to {ty}", expr.ty));
        }
        match (&expr.kind, Folding::of(expr.ty, ty, context)) {
            (ExprKind::Constant(Value::Null), _) => return Ok(Expr::constant(Value::Null, ty)),
            (ExprKind::Constant(Value::Text(text)), Some(Folding::Parse)) => {
                let literal = self.literal(text, ty);
                return match self.literals.get(&**text) {
                    Some(position) => position.locate(literal),
                    None => literal,
                };
            }
            // A cast that fails may never be evaluated.
            (ExprKind::Constant(value), Some(folding)) => {
                if let Ok(value) = folding.apply(value, expr.ty, ty, self.scope.context) {
                    return self.constant(value, ty);
                }
            }
            (ExprKind::Parameter(index), Some(folding)) if self.is_constant(&expr) => {
                return self.convert_lifted(*index, expr.ty, ty, folding);
            }
            (ExprKind::Parameter(index), _) if expr.ty == Type::UNKNOWN => {
                return self.infer(*index, ty);
            }
            _ => {}
        }
        Ok(Expr::new(ExprKind::Cast(Box::new(expr)), ty))
    }

    fn literal(&self, text: &str, ty: Type) -> Result<Expr> {
        self.spend(text.len())?;
        if ty.is_object() {
            let object = self.scope.cast_object(text.into(), Type::TEXT, ty)?;
            if let (Value::Object(object), Type::REGCLASS, Some(position)) =
                (&object, ty, self.literals.get(text))
                && let Some(target) = self.scope.relation_with_oid(object.oid)
                && let Some(target) = target.stored_name()
            {
                self.mention(*position, &target);
            }
            return self.constant(object, ty);
        }
        if ty.element().is_some_and(Type::is_object) {
            return Ok(Expr::new(
                ExprKind::Cast(Box::new(self.literal(text, Type::TEXT.array())?)),
                ty,
            ));
        }
        let value = text::parse(text, ty, self.scope.context)?;
        self.note_clock(text, ty, &value);
        self.constant(value, ty)
    }

    fn constant(&self, value: Value, ty: Type) -> Result<Expr> {
        // The node has been paid for.
        self.spend(value.size_bytes() - size_of::<Value>())?;
        Ok(Expr::constant(value, ty))
    }

    pub(super) fn number(&self, digits: &str) -> Result<Expr> {
        let (value, ty) = number_value(digits, self.scope.context)?;
        self.constant(value, ty)
    }

    pub(super) fn parameter(&mut self, index: usize) -> Expr {
        if index >= self.parameters.len() {
            self.parameters.resize(index + 1, Type::UNKNOWN);
        }
        if let Some(Some(value)) = self.literal_parameters.get(index) {
            return Expr::constant(value.clone(), Type::UNKNOWN);
        }
        let known = self.parameters.get(index).filter(|ty| **ty != UNTYPED_LIST);
        Expr::new(ExprKind::Parameter(index), known.copied().unwrap_or(Type::UNKNOWN))
    }

    fn infer(&mut self, index: usize, ty: Type) -> Result<Expr> {
        match self.parameters.get_mut(index) {
            Some(known) if [Type::UNKNOWN, UNTYPED_LIST, ty].contains(known) => *known = ty,
            _ => {
                return fail(
                    SqlState::AMBIGUOUS_PARAMETER,
                    format!("inconsistent types deduced for parameter ${}", index + 1),
                );
            }
        }
        Ok(Expr::new(ExprKind::Parameter(index), ty))
    }

    /// Converts values to their common type. Returns a null with that type and their modifier.
    pub(super) fn unify(&mut self, mut exprs: Vec<&mut Expr>, place: &str) -> Result<Expr> {
        let types: Vec<Type> = exprs.iter().map(|expr| expr.ty).collect();
        let mut common = Expr::constant(Value::Null, common_type(&types, place)?);
        for expr in &mut exprs {
            self.coerce(expr, common.ty)?;
        }
        if let Some(first) = exprs.first()
            && exprs.iter().all(|expr| expr.modifier == first.modifier)
        {
            common.modifier = first.modifier;
        }
        Ok(common)
    }
}

/// Gives a number the smallest of the types `integer`, `bigint` and `numeric` that holds it.
pub(crate) fn number_value(digits: &str, context: &Context) -> Result<(Value, Type)> {
    if let Ok(value) = text::parse(digits, Type::INT8, context) {
        let ty = if i32::try_from(value.int()?).is_ok() { Type::INT4 } else { Type::INT8 };
        return Ok((value, ty));
    }
    match Numeric::parse(digits) {
        Err(error) if error.state() == SqlState::INVALID_TEXT_REPRESENTATION => {
            Err(syntax_error(format!("invalid number \"{digits:.200}\"")))
        }
        number => Ok((number?.into(), Type::NUMERIC)),
    }
}

pub(super) fn common_type(types: &[Type], place: &str) -> Result<Type> {
    let mut known = types.iter().copied().filter(|ty| *ty != Type::UNKNOWN);
    let mut common = known.next().unwrap_or(Type::TEXT);
    for ty in known {
        if ty.category() != common.category() {
            return fail(
                SqlState::DATATYPE_MISMATCH,
                format!("{place} types {common} and {ty} cannot be matched"),
            );
        }
        if !common.is_preferred() && is_implicit(common, ty) && !is_implicit(ty, common) {
            common = ty;
        }
    }
    match types.iter().find(|ty| !is_implicit(**ty, common)) {
        Some(ty) => fail(
            SqlState::CANNOT_COERCE,
            format!("{place} could not convert type {ty} to {common}"),
        ),
        None => Ok(common),
    }
}

pub(super) fn is_implicit(from: Type, to: Type) -> bool {
    coercion(from, to) == Some(Coercion::Implicit)
}

pub(super) fn or_text(ty: Type) -> Type {
    if ty == Type::UNKNOWN { Type::TEXT } else { ty }
}

pub(super) fn check_ordered(ty: Type) -> Result<()> {
    if ty.is_ordered() {
        Ok(())
    } else {
        fail(
            SqlState::UNDEFINED_FUNCTION,
            format!("values of type {ty} cannot be sorted or compared"),
        )
    }
}

/// The literal `null`, which has no type yet.
pub(super) fn null() -> Expr {
    Expr::constant(Value::Null, Type::UNKNOWN)
}
