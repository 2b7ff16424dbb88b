//! An empty build script, which exists so that Cargo compiles the build dependencies.

fn main() {}
