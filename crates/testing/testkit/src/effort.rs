//! Lets a test repeat its work less often in `make test` than in `make prove-repetitions`.

/// Returns `sample`, or `thorough` if `BRECCIA_THOROUGH` is set. The sample must still reach every
/// assertion of the test.
pub fn repetitions<T>(sample: T, thorough: T) -> T {
    if std::env::var_os("BRECCIA_THOROUGH").is_some() { thorough } else { sample }
}
