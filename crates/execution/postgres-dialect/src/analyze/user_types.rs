//! The enums and domains that users define.

use std::cmp::Ordering;

use breccia_postgres_values::{
    Call, Error, Modifier, Pattern as P, Result, Routine, Type, Value, order, quote_identifier,
};
use breccia_schema::{Column, ColumnId, Domain, Object};
use breccia_types::sql_name::SqlName;

use super::analyzer::Analyzer;
use crate::evaluate::Environment;
use crate::syntax::ast::TypeName;
use crate::tree::{Expr, ExprKind, RoutineRef};
use crate::{UserTable, ddl};

/// Returns its first argument if that meets the constraints of a domain. The further arguments are
/// the domain's name in SQL, and its definition in JSON. No query can call it.
pub(crate) const DOMAIN_CAST: Routine =
    Routine::scalar("::domain", &[P::Any, P::TEXT, P::TEXT], P::Any, test_domain).accepting_nulls();

const ENUMS: &[P] = &[P::AnyEnum; 2];

pub(crate) const ENUM_COMPARISONS: &[Routine] = &[
    Routine::scalar("=", ENUMS, P::BOOL, |call| Ok((call.text(0)? == call.text(1)?).into())),
    Routine::scalar("<>", ENUMS, P::BOOL, |call| Ok((call.text(0)? != call.text(1)?).into())),
    Routine::scalar("<", ENUMS, P::BOOL, |call| Ok(compare(call)?.is_lt().into())),
    Routine::scalar("<=", ENUMS, P::BOOL, |call| Ok(compare(call)?.is_le().into())),
    Routine::scalar(">", ENUMS, P::BOOL, |call| Ok(compare(call)?.is_gt().into())),
    Routine::scalar(">=", ENUMS, P::BOOL, |call| Ok(compare(call)?.is_ge().into())),
];

/// The meaning of a type's name. A domain has the type and the modifier of its base.
pub(super) struct NamedType {
    pub ty: Type,
    pub modifier: Modifier,
    pub domain: Option<Box<Domain>>,
}

impl Analyzer<'_> {
    pub(super) fn named_type(&self, name: &TypeName) -> Result<NamedType> {
        let plain = |ty| Ok(NamedType { ty, modifier: name.modifier(ty)?, domain: None });
        let error = match name.resolve() {
            Ok(ty) => return plain(ty),
            Err(error) => error,
        };
        let unsupported = |what: String| Err(Error::unsupported(what).at(name.position.0));
        let Some(own) = self.scope.find_type(self.schema(&name.name.qualifiers)?, &name.name.last)
        else {
            let quoted = format!("\"{}\"", name.name.last);
            let exists = name.name.is_built_in()
                && !name.is_array
                && self.scope.cast_object(quoted.into(), Type::TEXT, Type::REGTYPE).is_ok();
            return if exists {
                unsupported(format!("the type {}", name.name))
            } else {
                Err(error)
            };
        };
        self.mention(name.position, &own.name);
        match own.object() {
            Some(Object::Enum(ty)) => plain(if name.is_array { ty.array() } else { *ty }),
            _ if name.is_array => unsupported("an array of a domain".to_owned()),
            _ if !name.arguments.is_empty() => unsupported("a modifier of a domain".to_owned()),
            _ => domain(own).ok_or_else(|| Error::internal("a domain has no column")),
        }
    }
}

fn domain(own: &UserTable) -> Option<NamedType> {
    let Column { ty, modifier, .. } = *own.typed_columns().first()?;
    let domain = ddl::domain_of(&own.name, own.schema.as_ref()?)?;
    Some(NamedType { ty, modifier, domain: Some(Box::new(domain)) })
}

/// Returns an expression that fails unless `value` meets the constraints of the domain.
pub(super) fn constrained(value: Expr, domain: &Domain) -> Result<Expr> {
    let own = SqlName::of(&domain.name);
    let name = format!("{}.{}", quote_identifier(&own.schema), quote_identifier(&own.name));
    let definition = serde_json::to_string(domain).map_err(Error::internal)?;
    let Expr { ty, modifier, .. } = value;
    let [name, definition] = [name, definition].map(|it| Expr::constant(it.into(), Type::TEXT));
    let arguments = vec![value, name, definition];
    Ok(Expr { kind: ExprKind::Call { routine: RoutineRef(&DOMAIN_CAST), arguments }, ty, modifier })
}

fn test_domain(call: &Call<'_>) -> Result<Value> {
    let domain: Domain = serde_json::from_str(call.text(2)?).map_err(Error::internal)?;
    let column = Column::new(ColumnId(1), "value", call.result, Modifier::NONE);
    domain.test(&column, call.value(0)?, &mut 0)?;
    call.value(0).cloned()
}

fn compare(call: &Call<'_>) -> Result<Ordering> {
    Ok(order::compare(call.value(0)?, call.value(1)?, call.ty(0)?))
}
