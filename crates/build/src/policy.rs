//! Reads and validates the timeout, retries and concurrency of an effect.

use crate::options::Declared;

/// The same as `EFFECT_CONCURRENCY_MAX` in the toolkit, on which this crate does not depend.
const CONCURRENCY_MAX: u32 = 4_096;
/// The units of a duration, with their lengths in milliseconds.
const UNITS: [(&str, u64); 5] =
    [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];

/// Generates the expression for the policy of an effect, unless the option has no such setting.
pub(crate) fn policy(declared: &Declared) -> Result<Option<String>, String> {
    let mut settings = Vec::new();
    for name in ["timeout", "retry_delay", "retry_delay_max", "retry_for"] {
        if let Some(millis) = millis(declared, name)? {
            settings.push(format!(".{name}(::core::time::Duration::from_millis({millis}))"));
        }
    }
    let delays = millis(declared, "retry_delay")?.zip(millis(declared, "retry_delay_max")?);
    if delays.is_some_and(|(first, longest)| first > longest) {
        return Err("`retry_delay` must not exceed `retry_delay_max`".to_owned());
    }
    if declared.number("concurrency") > CONCURRENCY_MAX {
        return Err(format!("`concurrency` must be 1 to {CONCURRENCY_MAX}"));
    }
    for name in ["concurrency", "attempts"] {
        let number = declared.number(name);
        settings.extend((number > 0).then(|| format!(".{name}({number})")));
    }
    let settings = settings.concat();
    Ok((!settings.is_empty()).then(|| format!("::breccia::EffectPolicy::default(){settings}")))
}

/// Reads a duration such as `90s`, if it is set.
fn millis(declared: &Declared, name: &str) -> Result<Option<u64>, String> {
    let text = declared.text(name);
    if text.is_empty() {
        return Ok(None);
    }
    let parsed = UNITS.into_iter().find_map(|(unit, length)| {
        text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(length)
    });
    parsed.filter(|millis| *millis > 0).map(Some).ok_or_else(|| {
        format!(
            "`{name}` is {text:?}: give a positive whole number with the unit ms, s, m, h or d, \
             such as \"90s\""
        )
    })
}
