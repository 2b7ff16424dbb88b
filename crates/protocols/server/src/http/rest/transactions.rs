//! The REST route for transactions.

use axum::Json;
use axum::extract::{FromRequest, Request};
use breccia_types::RequestError;
use serde::{Deserialize, Deserializer, Serialize};

use super::batch::{CommandBody, DeleteBody, MergeBody, PutBody, SwapBody};
use super::extract::{Idempotency, JsonBody, Params, invalid};
use super::octets::Octets;
use super::problem::Problem;
use crate::http::app::App;
use crate::http::transactions::{self, NamedStep, RowStep};

/// The route has no query parameters. Ignoring `key_encoding` would write to the wrong rows.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NoParams {}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct TransactionBody {
    commands: Vec<NamedStepBody>,
}

/// The body of the step rejects unknown fields.
#[derive(Debug, Deserialize)]
#[serde(expecting = "an object with the fields table and op")]
struct NamedStepBody {
    table: String,
    #[serde(flatten)]
    step: StepBody,
}

#[derive(Debug, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
enum StepBody {
    Check(CheckBody),
    Put(PutBody),
    Delete(DeleteBody),
    Cas(SwapBody),
    Merge(MergeBody),
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct CheckBody {
    key: Octets,
    /// A check without this field reads like "the row exists", so it must not stand for `null`.
    #[serde(default, deserialize_with = "present")]
    expected: Option<Option<Octets>>,
}

#[derive(Debug, Serialize)]
pub(super) struct CommittedBody {
    committed_at_micros: i64,
}

pub(super) async fn transact(
    app: App,
    Idempotency(request_id): Idempotency,
    _: Params<NoParams>,
    request: Request,
) -> Result<Json<CommittedBody>, Problem> {
    transactions::admit(&app.node)?;
    let JsonBody(body) = JsonBody::<TransactionBody>::from_request(request, &()).await?;
    let steps = transactions::parse(body.commands, NamedStepBody::into_step)?;
    let committed = transactions::commit(&app.node, &steps, request_id).await?;
    Ok(Json(CommittedBody { committed_at_micros: committed.at.as_micros() }))
}

impl NamedStepBody {
    fn into_step(self) -> Result<NamedStep, RequestError> {
        let write = |command: CommandBody| command.into_command().map(RowStep::Write);
        let step = match self.step {
            StepBody::Check(check) => check.into_step(),
            StepBody::Put(put) => write(CommandBody::Put(put)),
            StepBody::Delete(delete) => write(CommandBody::Delete(delete)),
            StepBody::Cas(swap) => write(CommandBody::Cas(swap)),
            StepBody::Merge(merge) => write(CommandBody::Merge(merge)),
        };
        Ok(NamedStep { table: self.table, step: step? })
    }
}

impl CheckBody {
    fn into_step(self) -> Result<RowStep, RequestError> {
        let reason = "set `expected` to the row's value, or to null if the row must not exist";
        let expected = self.expected.ok_or_else(|| invalid("check", reason.to_owned()))?;
        Ok(RowStep::Check { key: self.key.0, expected: expected.map(|octets| octets.0) })
    }
}

/// Distinguishes a field that is `null` from one that is missing.
fn present<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Option<Octets>>, D::Error> {
    Option::deserialize(field).map(Some)
}
