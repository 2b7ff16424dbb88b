//! A node with a minimal service, whose calls, sends and watches `make soak` exercises.

mod service;

fn main() -> std::process::ExitCode {
    breccia::Program::new().with(service::LedgerServer::new(service::Balances::open)).run()
}
