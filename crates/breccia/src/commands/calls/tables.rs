//! Formats pending and finished calls as tables.

use breccia_client::service_admin::{
    CallHistoryResponse, DescribeCallsResponse, FailedShard, WorkflowStep,
};
use breccia_command::table_view::TableView;
use breccia_command::units::show_second;

use super::counted;

/// The number of digits of an id in the table.
const ID_DIGITS_SHOWN: usize = 8;
/// The number of characters of a key or an error in the table.
const TEXT_CHARS_SHOWN: usize = 200;

/// The table of pending calls. It has a column for workflows only if a call is part of one.
pub(super) fn pending(listed: &DescribeCallsResponse) -> String {
    let has_workflows = listed.calls.iter().any(|call| call.workflow.is_some());
    let mut view = match has_workflows {
        true => {
            TableView::new(&["id", "kind", "method", "key", "state", "due", "workflow", "error"])
        }
        false => TableView::new(&["id", "kind", "method", "key", "state", "due", "error"]),
    };
    for described in &listed.calls {
        let Some(call) = &described.call else { continue };
        let mut row = vec![
            abbreviated(&call.id),
            call.kind.clone(),
            call.method.clone(),
            cell(call.key.as_deref().unwrap_or_default()),
            call.state.clone(),
            show_second(call.due_micros),
        ];
        row.extend(
            has_workflows.then(|| described.workflow.as_ref().map(step).unwrap_or_default()),
        );
        row.push(cell(call.error.as_deref().unwrap_or_default()));
        view.row(row);
    }
    with_summary(&view, listed.calls.len(), listed.total, &listed.failed_shards)
}

pub(super) fn finished(listed: &CallHistoryResponse) -> String {
    let mut view = TableView::new(&[
        "ended", "id", "kind", "method", "sender", "key", "outcome", "attempts", "trace", "error",
    ]);
    for call in &listed.calls {
        view.row([
            show_second(call.ended_micros),
            abbreviated(&call.id),
            call.kind.clone(),
            call.method.clone(),
            cell(&call.sender),
            cell(&call.key),
            call.outcome.clone(),
            call.attempts.to_string(),
            abbreviated(call.trace_id.as_deref().unwrap_or_default()),
            cell(call.error.as_deref().unwrap_or_default()),
        ]);
    }
    with_summary(&view, listed.calls.len(), listed.total, &listed.failed_shards)
}

fn with_summary(view: &TableView, rows: usize, total: u64, failed: &[FailedShard]) -> String {
    let mut lines = Vec::from_iter((rows > 0).then(|| view.to_string()));
    if let more @ 1.. = total.saturating_sub(rows as u64) {
        lines.push(format!("... and {more} more; add a condition, or raise --limit"));
    }
    if !failed.is_empty() {
        let shards = counted(failed.len() as u64, "shard");
        lines.push(format!("the list is incomplete: {shards} did not respond"));
    }
    if lines.is_empty() { "no matching calls".to_owned() } else { lines.join("\n") }
}

fn step(WorkflowStep { id, step, steps, is_undo, joined, next }: &WorkflowStep) -> String {
    let what = if *is_undo { "undo of step" } else { "step" };
    let mut parts = vec![format!("{}: {what} {step}/{steps}", abbreviated(id))];
    parts.extend((*joined > 0).then(|| format!("join of {joined}")));
    parts.extend((!next.is_empty()).then(|| format!("then {}", next.join(" and "))));
    parts.join(", ")
}

fn abbreviated(id: &str) -> String {
    id.chars().take(ID_DIGITS_SHOWN).collect()
}

/// Shortens text that came from a client or another system, and escapes its control characters,
/// which a terminal would interpret.
fn cell(text: &str) -> String {
    let mut cell = String::new();
    for (count, character) in text.chars().enumerate() {
        match character {
            _ if count == TEXT_CHARS_SHOWN => return cell + "...",
            _ if character.is_control() => cell.extend(character.escape_default()),
            _ => cell.push(character),
        }
    }
    cell
}

#[cfg(test)]
mod tests {
    use breccia_client::service_admin::{DescribedCall, StoredCall};

    use super::*;

    #[test]
    fn an_empty_list_means_no_calls_only_if_every_shard_responded() {
        let mut listed = DescribeCallsResponse::default();
        assert_eq!(pending(&listed), "no matching calls");
        listed.failed_shards.push(FailedShard::default());
        assert_eq!(pending(&listed), "the list is incomplete: 1 shard did not respond");
    }

    #[test]
    fn a_step_shows_its_join_and_what_follows() {
        let (id, next) = ("c41d07be99".to_owned(), vec!["Charge".to_owned()]);
        let workflow =
            Some(WorkflowStep { id, step: 2, steps: 5, is_undo: false, joined: 3, next });
        let call = DescribedCall { call: Some(StoredCall::default()), trace_id: None, workflow };
        let table = pending(&DescribeCallsResponse { calls: vec![call], ..Default::default() });
        assert!(table.contains("c41d07be: step 2/5, join of 3, then Charge"), "{table}");
    }
}
