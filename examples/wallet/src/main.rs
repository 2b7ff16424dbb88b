mod bank;
mod books;

fn main() -> std::process::ExitCode {
    let open = |tables: &mut _| books::Books::open(tables, std::env::var("WALLET_BANK").ok());
    breccia::Program::new().with(books::WalletServer::new(open)).run()
}
