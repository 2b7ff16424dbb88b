//! `cargo run -- dev --nodes 3` starts three nodes that run the service.

mod shop;

fn main() -> std::process::ExitCode {
    let stock = shop::StockServer::new(shop::Shop::open);
    breccia::Program::new().version(env!("CARGO_PKG_VERSION")).with(stock).run()
}
