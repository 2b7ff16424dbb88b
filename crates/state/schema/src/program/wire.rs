//! The binary form of a program. In JSON, it is a Base64 string.
//!
//! ```text
//! program    version u8 = 1 | node
//! node       tag u8 | the fields, in the order of their declaration
//! function   name bytes | count varint | the type of each argument
//! type       PostgreSQL's OID, varint
//! ```

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use breccia_types::wire::{DecodeError, Reader, Writer};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::function::ARGUMENTS_MAX;
use super::values::{put_value, take_value};
use crate::limits::{PROGRAM_DEPTH_MAX, PROGRAM_NODES_MAX};
use crate::{Assignment, Function, Modifier, Program, Type};

const VERSION: u8 = 1;

const CONSTANT: u8 = 1;
const COLUMN: u8 = 2;
const ARGUMENT: u8 = 3;
const KEY: u8 = 4;
const CALL: u8 = 5;
const CAST: u8 = 6;
const FIT: u8 = 7;
const AND: u8 = 8;
const OR: u8 = 9;
const NOT: u8 = 10;
const IS_NULL: u8 = 11;
const COALESCE: u8 = 12;
const IF: u8 = 13;
const EXTREME: u8 = 14;
const QUANTIFIED: u8 = 15;
const ARRAY: u8 = 16;

impl Program {
    /// Writes the program.
    pub fn put(&self, to: &mut Writer<'_>) {
        to.put_u8(VERSION);
        put_node(to, self);
    }

    /// Reads what [`Program::put`] wrote, if [`Program::validate`] accepts it.
    pub fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        match from.take_u8()? {
            VERSION => Decoder { from, nodes: 0, depth: 0 }.node(),
            version => Err(from.unknown("program version", version)),
        }
    }
}

impl Assignment {
    /// Writes the assignment.
    pub fn put(&self, to: &mut Writer<'_>) {
        to.put_count(self.column);
        self.program.put(to);
    }

    /// Reads what [`Assignment::put`] wrote.
    pub fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self { column: from.take_number()?, program: Program::take(from)? })
    }
}

fn tag(node: &Program) -> u8 {
    match node {
        Program::Constant(_) => CONSTANT,
        Program::Column(_) => COLUMN,
        Program::Argument(_) => ARGUMENT,
        Program::Key => KEY,
        Program::Call { .. } => CALL,
        Program::Cast { .. } => CAST,
        Program::Fit { .. } => FIT,
        Program::And(_) => AND,
        Program::Or(_) => OR,
        Program::Not(_) => NOT,
        Program::IsNull(_) => IS_NULL,
        Program::Coalesce(_) => COALESCE,
        Program::If { .. } => IF,
        Program::Extreme { .. } => EXTREME,
        Program::Quantified { .. } => QUANTIFIED,
        Program::Array(_) => ARRAY,
    }
}

fn put_node(to: &mut Writer<'_>, node: &Program) {
    to.put_u8(tag(node));
    match node {
        Program::Constant(value) => put_value(to, value),
        Program::Column(index) | Program::Argument(index) => to.put_count(*index),
        Program::Key => {}
        Program::Call { function, arguments } => {
            put_function(to, function);
            to.put_many(arguments, put_node);
        }
        Program::Cast { operand, from, to: target } => {
            put_node(to, operand);
            put_type(to, from);
            put_type(to, target);
        }
        Program::Fit { operand, ty, modifier, is_explicit } => {
            put_node(to, operand);
            put_type(to, ty);
            to.put_array(&modifier.0.to_be_bytes());
            to.put_bool(*is_explicit);
        }
        Program::And(list) | Program::Or(list) | Program::Coalesce(list) | Program::Array(list) => {
            to.put_many(list, put_node);
        }
        Program::Not(operand) | Program::IsNull(operand) => put_node(to, operand),
        Program::If { condition, then, otherwise } => {
            put_node(to, condition);
            put_node(to, then);
            put_node(to, otherwise);
        }
        Program::Extreme { is_greatest, ty, arguments } => {
            to.put_bool(*is_greatest);
            put_type(to, ty);
            to.put_many(arguments, put_node);
        }
        Program::Quantified { function, is_all, left, array } => {
            put_function(to, function);
            to.put_bool(*is_all);
            put_node(to, left);
            put_node(to, array);
        }
    }
}

fn put_function(to: &mut Writer<'_>, function: &Function) {
    to.put_bytes(function.name().as_bytes());
    to.put_many(function.types(), put_type);
}

fn put_type(to: &mut Writer<'_>, ty: &Type) {
    to.put_varint(ty.oid().into());
}

struct Decoder<'r> {
    from: &'r mut Reader,
    nodes: usize,
    depth: usize,
}

impl Decoder<'_> {
    fn node(&mut self) -> Result<Program, DecodeError> {
        self.nodes += 1;
        self.depth += 1;
        if self.nodes > PROGRAM_NODES_MAX || self.depth > PROGRAM_DEPTH_MAX {
            return Err(self.invalid());
        }
        let node = match self.from.take_u8()? {
            CONSTANT => Program::Constant(take_value(self.from)?),
            COLUMN => Program::Column(self.from.take_number()?),
            ARGUMENT => Program::Argument(self.from.take_number()?),
            KEY => Program::Key,
            CALL => Program::Call { function: self.function()?, arguments: self.list()? },
            CAST => Program::Cast { operand: self.boxed()?, from: self.ty()?, to: self.ty()? },
            FIT => Program::Fit {
                operand: self.boxed()?,
                ty: self.ty()?,
                modifier: Modifier(i32::from_be_bytes(self.from.take_array()?)),
                is_explicit: self.from.take_bool()?,
            },
            AND => Program::And(self.list()?),
            OR => Program::Or(self.list()?),
            NOT => Program::Not(self.boxed()?),
            IS_NULL => Program::IsNull(self.boxed()?),
            COALESCE => Program::Coalesce(self.list()?),
            IF => Program::If {
                condition: self.boxed()?,
                then: self.boxed()?,
                otherwise: self.boxed()?,
            },
            EXTREME => Program::Extreme {
                is_greatest: self.from.take_bool()?,
                ty: self.ty()?,
                arguments: self.list()?,
            },
            QUANTIFIED => Program::Quantified {
                function: self.function()?,
                is_all: self.from.take_bool()?,
                left: self.boxed()?,
                array: self.boxed()?,
            },
            ARRAY => Program::Array(self.list()?),
            tag => return Err(self.from.unknown("program node", tag)),
        };
        self.depth -= 1;
        if node.is_supported() { Ok(node) } else { Err(self.invalid()) }
    }

    fn boxed(&mut self) -> Result<Box<Program>, DecodeError> {
        self.node().map(Box::new)
    }

    fn list(&mut self) -> Result<Vec<Program>, DecodeError> {
        let mut list = Vec::new();
        for _ in 0..self.from.take_count(1)? {
            list.push(self.node()?);
        }
        Ok(list)
    }

    fn function(&mut self) -> Result<Function, DecodeError> {
        let name = self.from.take_bytes()?;
        let name = std::str::from_utf8(&name).map_err(|_| self.invalid())?;
        let mut types = [Type::UNKNOWN; ARGUMENTS_MAX];
        let types = types.get_mut(..self.from.take_count(1)?).ok_or_else(|| self.invalid())?;
        for ty in &mut *types {
            *ty = self.ty()?;
        }
        Function::named(name, types).ok_or_else(|| self.invalid())
    }

    fn ty(&mut self) -> Result<Type, DecodeError> {
        Type::from_oid(self.from.take_number()?).ok_or_else(|| self.invalid())
    }

    fn invalid(&self) -> DecodeError {
        DecodeError::OutOfRange { at: self.from.position() }
    }
}

impl Serialize for Program {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut bytes = Vec::new();
        self.put(&mut Writer::new(&mut bytes));
        to.serialize_str(&STANDARD.encode(bytes))
    }
}

impl<'de> Deserialize<'de> for Program {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let bytes = STANDARD.decode(String::deserialize(from)?).map_err(D::Error::custom)?;
        let mut reader = Reader::new(bytes.into());
        let program = Self::take(&mut reader).map_err(D::Error::custom)?;
        reader.finish().map_err(D::Error::custom)?;
        Ok(program)
    }
}
