//! Generates the clients of the systems in `examples`.

fn main() -> Result<(), breccia_build::Error> {
    for (system, name) in [
        ("crawl-scheduler", "crawl"),
        ("facets", "search"),
        ("html-archive", "archive"),
        ("metrics", "metrics"),
        ("price-history", "prices"),
    ] {
        let folder = format!("../examples/{system}/proto");
        breccia_build::compile_clients(&[format!("{folder}/{name}.proto")], &folder)?;
    }
    Ok(())
}
