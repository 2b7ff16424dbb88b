//! Generates the client of `examples/wallet`.

fn main() -> Result<(), breccia_build::Error> {
    let folder = "../../examples/wallet/proto";
    breccia_build::compile_clients(&[format!("{folder}/wallet.proto")], folder)
}
