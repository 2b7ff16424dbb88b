//! Builds Lua 5.1.5, of which this crate uses only the compiler.

use std::env;

/// The compiler evaluates arithmetic on constants, and must get the same bits on every platform.
const FLAGS: &str = "-ffp-contract=off -include src/compiler.h";

fn main() {
    println!("cargo::rerun-if-changed=src/compiler.h");
    // `lua-src` takes additional flags only from the environment.
    let flags = format!("{} {FLAGS}", env::var("CFLAGS").unwrap_or_default());
    // SAFETY: The build script has no other thread.
    unsafe { env::set_var("CFLAGS", flags) };
    lua_src::Build::new().opt_level("1").debug(false).build(lua_src::Lua51).print_cargo_metadata();
}
