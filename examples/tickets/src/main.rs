#[path = "../../wallet/src/bank.rs"]
mod bank;
mod office;

fn main() -> std::process::ExitCode {
    let open = |tables: &mut _| office::Office::open(tables, std::env::var("WALLET_BANK").ok());
    breccia::Program::new().with(office::TicketsServer::new(open)).run()
}
