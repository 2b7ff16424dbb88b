//! Runs one statement that writes, and prints its result.

use std::future::pending;

use anyhow::Result;
use breccia_api::v1::StatementResult;
use breccia_client::{Error, Executed, Request};
use breccia_command::client::{Server, set};
use breccia_command::exit::{Exit, Failure};
use breccia_command::output::{write_json, write_line};
use breccia_command::progress;
use tokio_util::sync::CancellationToken;

use super::{Format, SqlArgs, answer, waiting};

/// The first Ctrl-C cancels the statement and waits for its outcome. The second stops waiting.
pub(super) async fn run(server: &Server, args: &SqlArgs, sql: &str) -> Result<()> {
    let spinner = progress::spinner("running");
    let _reporting = waiting::report(server, &spinner);
    let shown = spinner.clone();
    let cancel = CancellationToken::new();
    let mut request = args.once.of(server.execute(sql));
    request = args.param.iter().fold(request, Request::param);
    request = args.params.iter().flat_map(|all| all.0.clone()).fold(request, Request::param);
    request = set(request, args.server.timeout, Request::deadline);
    request = if args.non_atomic { request.non_atomic() } else { request };
    request = request.on_notice(move |notice| shown.suspend(|| eprintln!("{notice}")));
    request = request.cancel_on(cancel.clone().cancelled_owned());
    let abandoned = async {
        interrupt().await;
        progress::announce(&spinner, "canceling; press Ctrl-C again to stop waiting".to_owned());
        cancel.cancel();
        interrupt().await;
    };
    let result = tokio::select! {
        result = request.into_future() => result.map_err(|error| failure(server, error)),
        () = abandoned => Err(unknown("stopped waiting")),
    };
    spinner.finish_and_clear();
    print(result?, args.format())
}

async fn interrupt() {
    if tokio::signal::ctrl_c().await.is_err() {
        pending::<()>().await;
    }
}

fn failure(server: &Server, error: Error) -> Failure {
    match error {
        Error::OutcomeUnknown { request_id: None, cause } => unknown(&cause.to_string()),
        error => server.failed(error),
    }
}

fn unknown(cause: &str) -> Failure {
    let advice = "check the table and `breccia sql --passes` before you retry";
    Failure::new(Exit::Unknown, format!("{cause}; the statement may still take effect: {advice}"))
}

/// Prints all returned rows, because the statement cannot be repeated to see more.
fn print(executed: Executed, format: Format) -> Result<()> {
    let Executed { tag, count, columns, json_rows: rows, .. } = executed;
    match format {
        Format::Json => write_json(&StatementResult { tag, count, columns, rows }),
        Format::Ndjson => {
            eprintln!("{tag}");
            // A `json` value keeps the line breaks between its tokens.
            rows.iter().try_for_each(|row| write_line(&row.replace(['\r', '\n'], " ")))
        }
        _ => {
            let table = answer::table(&columns, rows.iter().map(String::as_str))?;
            write_line(&format!("{table}{tag}"))
        }
    }
}
