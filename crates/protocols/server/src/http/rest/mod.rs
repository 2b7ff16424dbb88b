//! REST: JSON over HTTP, described by `openapi.json`.
//!
//! Keys and values are bytes. In JSON, they are a string if they are valid UTF-8, and an object
//! `{"base64": "..."}` otherwise. Both forms are accepted everywhere ([`octets`]).

mod admin;
mod backups;
mod batch;
mod changes;
mod clients;
mod events;
mod extract;
#[cfg(feature = "functions")]
mod functions;
mod history;
mod import;
mod indexes;
mod lines;
mod members;
mod methods;
mod octets;
mod openapi;
mod pages;
mod preconditions;
mod problem;
mod query;
mod reduce;
mod replacement;
mod route;
mod rows;
mod scan;
mod service_admin;
mod services;
#[cfg(feature = "sql")]
mod sql;
#[cfg(feature = "sql")]
mod statements;
mod statistics;
mod tables;
mod transactions;
mod users;

pub(crate) use self::events::{EventSource, access_token};
pub use self::openapi::openapi_document;
pub(crate) use self::pages::method_not_allowed;
pub(crate) use self::preconditions::check_route as check_preconditions;
pub(crate) use self::problem::{Problem, render_problems};
pub(crate) use self::route::{rights, router};
pub(crate) use self::services::{answer as answer_service, watch as watch_service};
