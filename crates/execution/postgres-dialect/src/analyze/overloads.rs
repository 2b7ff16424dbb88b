//! Chooses among the overloads of a function or an operator.

use breccia_postgres_values::{Error, Modifier, Pattern, Result, SqlState, Type};

use super::coercion::{common_type, is_implicit};
use super::containers::array_of;
use super::{fail, hints};
use crate::own::is_own;
use crate::tree::{Output, RoutineRef};

/// An overload, and the types for which its polymorphic arguments stand.
#[derive(Clone, Copy)]
pub(super) struct Overload {
    pub routine: RoutineRef,
    element: Option<Type>,
    /// The type of an `anyarray`, which may be a vector.
    array: Option<Type>,
    compatible: Type,
}

impl Overload {
    pub(super) fn choose(name: &str, types: &[Type]) -> Result<Self> {
        let mut routines = RoutineRef::named(name);
        routines.retain(|routine| {
            routine.arguments.len() == types.len()
                || (routine.is_variadic && routine.arguments.len() < types.len())
        });
        let assumed = match *types {
            [Type::UNKNOWN, ty] | [ty, Type::UNKNOWN] if is_operator(name) => &[ty, ty],
            _ => types,
        };
        let exact: Vec<Pattern> = assumed.iter().copied().map(Pattern::Exact).collect();
        let is_exact =
            |it: &&RoutineRef| it.arguments == exact && (assumed == types || !is_own(**it));
        if let Some(routine) = routines.iter().find(is_exact) {
            routines = vec![*routine];
        }
        let mut candidates: Vec<Self> =
            routines.into_iter().filter_map(|routine| Self::bind(routine, types)).collect();
        if candidates.is_empty() {
            return Err(undefined(name, types));
        }
        if candidates.len() > 1 && candidates.iter().any(|it| !is_own(it.routine)) {
            candidates.retain(|candidate| !is_own(candidate.routine));
        }
        if candidates.len() > 1 {
            narrow(&mut candidates, types);
        }
        match candidates.as_slice() {
            [only] => Ok(*only),
            _ => Err(Error::new(
                SqlState::AMBIGUOUS_FUNCTION,
                describe(name, types, "is not unique"),
            )
            .with_hint("Cast the arguments to the intended types.")),
        }
    }

    /// Returns the overload if implicit casts can make the arguments fit it.
    pub(super) fn bind(routine: RoutineRef, types: &[Type]) -> Option<Self> {
        let mut overload = Self { routine, element: None, array: None, compatible: Type::TEXT };
        let mut compatible = Vec::new();
        for (index, &ty) in types.iter().enumerate().filter(|(_, ty)| **ty != Type::UNKNOWN) {
            let fits = match overload.pattern(index) {
                Pattern::Exact(target) => is_implicit(ty, target),
                Pattern::Any => true,
                Pattern::AnyNonArray if ty.element().is_some() => false,
                Pattern::AnyEnum if !ty.is_enum() => false,
                Pattern::AnyElement | Pattern::AnyNonArray | Pattern::AnyEnum => {
                    *overload.element.get_or_insert(ty) == ty
                }
                Pattern::AnyArray => {
                    *overload.array.get_or_insert(ty) == ty
                        && *overload.element.get_or_insert(ty.element()?) == ty.element()?
                }
                pattern => {
                    compatible.push(if pattern == Pattern::AnyCompatible {
                        ty
                    } else {
                        ty.element()?
                    });
                    true
                }
            };
            if !fits {
                return None;
            }
        }
        overload.compatible = common_type(&compatible, "argument").ok()?;
        Some(overload)
    }

    fn pattern(&self, index: usize) -> Pattern {
        let patterns = self.routine.arguments;
        patterns.get(index).or(patterns.last()).copied().unwrap_or(Pattern::Any)
    }

    /// The type to which the argument at `index` must be converted, unless any type will do.
    pub(super) fn argument(&self, index: usize) -> Result<Option<Type>> {
        match self.pattern(index) {
            Pattern::Any => Ok(None),
            pattern => self.resolve(pattern).map(Some),
        }
    }

    pub(super) fn result(&self) -> Result<Type> {
        self.resolve(self.routine.result)
    }

    /// The named columns of the result.
    pub(super) fn fields(&self) -> Result<Vec<Output>> {
        let mut fields = Vec::new();
        for &(name, pattern) in self.routine.fields {
            fields.push(Output {
                name: name.to_owned(),
                ty: self.resolve(pattern)?,
                modifier: Modifier::NONE,
                origin: None,
            });
        }
        Ok(fields)
    }

    fn resolve(&self, pattern: Pattern) -> Result<Type> {
        match (pattern, self.element) {
            (Pattern::Exact(ty), _) => Ok(ty),
            (Pattern::AnyCompatible, _) => Ok(self.compatible),
            (Pattern::AnyCompatibleArray, _) => array_of(self.compatible),
            (Pattern::AnyArray, Some(element)) => self.array.map_or_else(|| array_of(element), Ok),
            (_, Some(element)) => Ok(element),
            (_, None) => fail(
                SqlState::DATATYPE_MISMATCH,
                format!("the argument of {} needs an explicit type", self.routine.name),
            ),
        }
    }

    /// The declared type of an argument. All polymorphic types share the category of `anyarray`.
    fn declared(&self, index: usize) -> Type {
        if let Pattern::Exact(ty) = self.pattern(index) { ty } else { Type::ANY_ARRAY }
    }
}

/// Prefers exact matches, then preferred types, and then guesses the types of unknown arguments.
fn narrow(candidates: &mut Vec<Overload>, types: &[Type]) {
    keep_best(candidates, types, |declared, actual| declared == actual);
    keep_best(candidates, types, |declared, actual| {
        declared == actual || (declared.is_preferred() && declared.category() == actual.category())
    });
    if let Some(remaining) = by_category(candidates, types) {
        *candidates = remaining;
    }
    let mut known = types.iter().filter(|ty| **ty != Type::UNKNOWN);
    if candidates.len() > 1
        && let Some(first) = known.next()
        && known.all(|ty| ty == first)
    {
        let assumed = vec![*first; types.len()];
        candidates.retain(|candidate| Overload::bind(candidate.routine, &assumed).is_some());
    }
}

fn keep_best(candidates: &mut Vec<Overload>, types: &[Type], counts: fn(Type, Type) -> bool) {
    let score = |candidate: &Overload| {
        types
            .iter()
            .enumerate()
            .filter(|(index, ty)| counts(candidate.declared(*index), **ty))
            .count()
    };
    let best = candidates.iter().map(score).max();
    candidates.retain(|candidate| Some(score(candidate)) == best);
}

/// Takes each unknown argument for a string, or else for the category on which all overloads agree.
fn by_category(candidates: &[Overload], types: &[Type]) -> Option<Vec<Overload>> {
    let mut remaining = candidates.to_vec();
    for (index, _) in types.iter().enumerate().filter(|(_, ty)| **ty == Type::UNKNOWN) {
        let declared: Vec<Type> =
            candidates.iter().map(|candidate| candidate.declared(index)).collect();
        let category =
            declared.iter().find(|ty| ty.category() == 'S').or(declared.first())?.category();
        if category != 'S' && declared.iter().any(|ty| ty.category() != category) {
            return None;
        }
        let has_preferred =
            declared.iter().any(|ty| ty.category() == category && ty.is_preferred());
        remaining.retain(|candidate| {
            let ty = candidate.declared(index);
            ty.category() == category && ty.is_preferred() == has_preferred
        });
    }
    (!remaining.is_empty()).then_some(remaining)
}

pub(super) fn is_operator(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_punctuation() && byte != b'_')
}

pub(super) fn undefined(name: &str, types: &[Type]) -> Error {
    let hint = if RoutineRef::named(name).is_empty() {
        hints::for_name(name)
    } else {
        hints::for_arguments(name, types).to_owned()
    };
    Error::new(SqlState::UNDEFINED_FUNCTION, describe(name, types, "does not exist"))
        .with_hint(hint)
}

fn describe(name: &str, types: &[Type], problem: &str) -> String {
    match types {
        [left, right] if is_operator(name) => format!("operator {problem}: {left} {name} {right}"),
        [operand] if is_operator(name) => format!("operator {problem}: {name} {operand}"),
        _ => {
            let types: Vec<String> = types.iter().map(Type::to_string).collect();
            format!("function {name}({}) {problem}", types.join(", "))
        }
    }
}
