//! The functions that a script can call. Each one charges for work that depends on its input.

pub(crate) mod redis;

pub(crate) mod base;
pub(crate) mod math;
pub(crate) mod os;
mod sort;
pub(crate) mod table;
mod tonumber;

mod format;
mod pattern;
mod search;
pub(crate) mod string;

pub(crate) mod bit;
pub(crate) mod json;
mod json_parser;
pub(crate) mod msgpack;
pub(crate) mod structs;
