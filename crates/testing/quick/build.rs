//! An empty build script, which exists so that Cargo resolves the build dependencies.

fn main() {}
