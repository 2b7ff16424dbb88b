//! `cargo run -- dev --nodes 3` starts three nodes that run the service.

mod shop;

fn main() -> std::process::ExitCode {
    breccia::Program::new().with(shop::StockServer::new(shop::Shop::open)).run()
}
