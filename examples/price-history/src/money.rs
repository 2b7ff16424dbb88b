//! Prices as people write them.

/// Reads a price in cents: `12`, `12.9`, `12.99` or `12,99`.
pub fn cents(text: &str) -> Result<u64, String> {
    let refused = |reason: &str| Err(format!("{text:?} is not a valid price: {reason}"));
    let trimmed = text.trim();
    let (whole, part) = trimmed.split_once(['.', ',']).unwrap_or((trimmed, ""));
    let are_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    if whole.is_empty() || !are_digits(whole) || !are_digits(part) {
        return refused("write it as 12.99, without a currency");
    }
    let part = match part.len() {
        0 => 0,
        1 => 10 * part.parse().unwrap_or(0),
        2 => part.parse().unwrap_or(0),
        _ => return refused("use at most two decimals, and no thousands separator"),
    };
    let cents =
        whole.parse::<u64>().ok().and_then(|whole| whole.checked_mul(100)?.checked_add(part));
    cents.ok_or_else(|| format!("{text:?} is not a valid price: it is too high"))
}

pub fn show(cents: u64) -> String {
    format!("{}.{:02}", cents / 100, cents % 100)
}
