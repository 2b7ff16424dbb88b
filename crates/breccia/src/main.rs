//! The entry point of the `breccia` command, which is implemented in the library.

#[cfg(all(target_os = "linux", target_arch = "x86_64", target_feature = "avx2"))]
mod processor;

fn main() -> std::process::ExitCode {
    breccia::main()
}
