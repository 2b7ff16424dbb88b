//! Generates the services that the tests use.

fn main() -> Result<(), breccia_build::Error> {
    breccia_build::compile("proto/bank.proto")?;
    breccia_build::compile("proto/trip.proto")?;
    breccia_build::compile("proto/names.proto")
}
