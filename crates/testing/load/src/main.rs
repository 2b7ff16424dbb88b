//! The entry point of `breccia-load`, which is implemented in the library.

fn main() -> std::process::ExitCode {
    breccia_load::main()
}
