fn main() -> Result<(), breccia_build::Error> {
    breccia_build::compile("proto/tickets.proto")
}
