//! An empty program, which exists because a package needs a target.

fn main() {}
