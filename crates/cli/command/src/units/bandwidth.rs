//! Rates in bytes per second.

use super::parse_size;
use crate::exit::Failure;

/// Parses the value of the option `flag` as bytes per second. `None` stands for `unlimited`.
pub fn parse_bandwidth(flag: &str, text: &str) -> Result<Option<u64>, Failure> {
    match parse_size(text.strip_suffix("/s").unwrap_or(text)) {
        _ if text == "unlimited" => Ok(None),
        Ok(bytes @ 1..) => Ok(Some(bytes)),
        _ => Err(Failure::usage(format!(
            "{flag} {text:?}: use a size per second, such as 64MiB/s, or unlimited"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bandwidth_is_a_positive_size_per_second_or_unlimited() {
        assert_eq!(parse_bandwidth("--rate", "64MiB/s").ok(), Some(Some(64 << 20)));
        assert_eq!(parse_bandwidth("--rate", "1g").ok(), Some(Some(1 << 30)));
        assert_eq!(parse_bandwidth("--rate", "unlimited").ok(), Some(None));
        for text in ["0", "0MiB/s", "fast", "1g/h", ""] {
            assert!(parse_bandwidth("--rate", text).is_err(), "{text}");
        }
    }
}
