//! Following the calls of a service with the command line, the log and the metrics.

use std::fs::File;
use std::process::Command;

use breccia_client::service::{Call, Writes};
use breccia_client::{Client, Trace};
use breccia_testkit::process::{Node, in_folder, program, serve};
use breccia_testkit::waiting::wait_for;

const TRACE_ID: &str = "5e1f0c9a7be2d4a3816f00c2d95b7a41";

#[derive(Clone, PartialEq, prost::Message)]
struct Fault {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    fault: String,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_traced_send_that_crashes_is_named_until_its_method_is_enabled_again() {
    let folder = tempfile::tempdir().expect("a folder");
    let log = folder.path().join("stderr");
    let register = in_folder(Command::new(program("register")), folder.path());
    let mut command =
        serve(register, &["--shards", "2", "--log", "breccia_toolkit::observed=debug"]);
    command.stderr(File::create(&log).expect("creates"));
    let node = Node::launch(folder.path(), command);
    let client = Client::connect([node.http.as_str()]).await.expect("connects");
    let trace = Trace::parse(format!("00-{TRACE_ID}-7c3d9e0a1b5f2468-01").as_bytes());
    let send = async |fault: &str| {
        let request = Fault { key: "anna".to_owned(), fault: fault.to_owned() };
        let call = Call::<_, (), Writes>::new(&client, "/prove.Faults/Send", None, request);
        call.trace(trace.expect("valid")).await.expect("sends");
    };

    send("recurse").await;
    wait_for("the call is parked", || node.run(&["calls", "--dead"]).ok().contains("parked"));
    let disabled = r#"service_method_disabled{service="prove.Faults",method="Receive"} 1"#;
    wait_for("the metric names the method", || node.metrics().contains(disabled));
    let doctor = node.run(&["doctor"]);
    assert!(doctor.code == 6 && doctor.out.contains("disabled prove.Faults/Receive"), "{doctor:?}");
    assert_eq!(node.run(&["calls", "drop", "--dead", "--force"]).ok(), "dropped 1 call\n");
    let retried = node.run(&["calls", "retry", "--method", "Receive"]).ok();
    assert_eq!(retried, "enabled prove.Faults/Receive\nretried 0 calls\n");
    wait_for("the method is enabled", || !node.metrics().contains(disabled));

    send("none").await;
    let history = || node.run(&["calls", "history", "--trace", TRACE_ID, "--limit", "5"]).ok();
    wait_for("the send succeeds", || history().contains("succeeded"));
    assert!(history().lines().nth(1).is_some_and(|line| line.contains("dropped")), "{}", history());
    assert_eq!(node.run(&["calls", "history", "--dead"]).code, 2);
    // The event has no trace ID of its own, so it gets this one as a function's events do.
    let log = std::fs::read_to_string(log).expect("reads");
    assert!(log.contains(&format!("method=Receive trace_id={TRACE_ID}")), "{log}");
}
