//! Checks the reference dialect against Redis, and that no released dialect changes.
#![cfg(test)]

use breccia_lua::{Aborted, Call, Dialect, Digest, Host, Script, run};

struct NoCommands;

impl Host for NoCommands {
    fn call(&mut self, _: &[Vec<u8>], _: bool) -> Result<Vec<u8>, Aborted> {
        Err(Aborted)
    }

    fn is_permitted(&mut self, _: &[Vec<u8>]) -> Option<bool> {
        None
    }
}

/// Returns the recorded programs, each with the reply of Redis.
fn programs() -> Vec<(String, &'static str)> {
    let paragraphs = |text: &'static str| text.trim_end().split("\n\n").skip(1);
    let split = |case: &'static str| case.rsplit_once('\n').unwrap();
    let mut generated = paragraphs(include_str!("generated.txt"));
    let prelude = generated.next().unwrap();
    let generated = generated.map(split).map(|(body, reply)| (format!("{prelude}\n{body}"), reply));
    let corrections = paragraphs(include_str!("corrections.txt")).map(split);
    corrections.map(|(source, reply)| (source.to_owned(), reply)).chain(generated).collect()
}

/// Returns the fuel that a script uses, and its escaped reply.
fn evaluate(dialect: Dialect, source: &str) -> (u64, String) {
    let call = Call { keys: &[], arguments: &[], seed: 1, is_resp3: false, fuel: 2_000_000 };
    let (fuel, reply) = match Script::compile(dialect, source.as_bytes()) {
        Ok(script) => {
            let finished = run(&script, &call, &mut NoCommands);
            (finished.fuel_used, finished.outcome.map_err(|stopped| stopped.to_string()))
        }
        Err(error) => (0, Err(error.to_string())),
    };
    let reply = reply.unwrap_or_else(|error| format!("-{error}\r\n").into_bytes());
    (fuel, reply.escape_ascii().to_string())
}

#[test]
fn programs_give_the_results_of_redis() {
    for (source, expected) in programs() {
        assert_eq!(evaluate(Dialect::Reference, &source).1, expected, "{source}");
    }
}

/// If a digest changes, replicas of two releases diverge: add a dialect instead. After a change to
/// the programs, take the new digests from the release that introduced each dialect.
#[test]
fn each_dialect_keeps_its_replies_and_its_costs() {
    let digests = [
        (Dialect::Legacy, "3eb8b23ca69503a341f7200cf3d713847994173c"),
        (Dialect::Reference, "ab141c1925322beb73538b0112cdcdfd0c136cf3"),
    ];
    for (dialect, expected) in digests {
        let results = programs().into_iter().map(|(source, _)| evaluate(dialect, &source));
        let lines: Vec<_> = results.map(|(fuel, reply)| format!("{fuel} {reply}\n")).collect();
        assert_eq!(Digest::of(lines.concat().as_bytes()).to_string(), expected, "{dialect:?}");
    }
}

#[test]
fn the_clock_advances_with_the_fuel() {
    let source =
        "local start = os.clock() for i = 1, 20000 do end return (os.clock() - start) * 1e4";
    assert_eq!(evaluate(Dialect::Reference, source).1, r":10\r\n");
    assert!(evaluate(Dialect::Legacy, source).1.contains("nonexistent global variable"));
}
