//! An empty library, which exists so that Cargo compiles its dependencies.
