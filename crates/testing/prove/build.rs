//! Generates the clients of `examples/wallet`, `examples/tickets` and `bench/ledger`.

fn main() -> Result<(), breccia_build::Error> {
    for (parent, name) in [("examples", "wallet"), ("examples", "tickets"), ("bench", "ledger")] {
        let folder = format!("../../../{parent}/{name}/proto");
        breccia_build::compile_clients(&[format!("{folder}/{name}.proto")], folder)?;
    }
    Ok(())
}
