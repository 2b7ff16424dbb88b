//! Progress of long work, on standard error; nothing is shown if that is no terminal.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

/// How often a bar is redrawn at least.
const TICK: Duration = Duration::from_millis(100);

/// A bar over `total` bytes of a file; over those that came from a pipe, which has no known end.
pub(crate) fn bytes(total: Option<u64>, label: &str) -> ProgressBar {
    let bar = spinner(label);
    go_on(&bar, total, label);
    bar
}

/// Has such a bar show the next step of the work.
pub(crate) fn go_on(bar: &ProgressBar, total: Option<u64>, label: &str) {
    let template = match total {
        Some(_) => "{msg} {wide_bar} {binary_bytes}/{binary_total_bytes} {eta}",
        None => "{spinner} {msg}: {binary_bytes} ({binary_bytes_per_sec})",
    };
    show(bar, total, label, template);
}

/// A bar over `total` things.
pub(crate) fn count(total: u64, label: &str) -> ProgressBar {
    let bar = spinner(label);
    show(&bar, Some(total), label, "{msg} {wide_bar} {human_pos}/{human_len} {per_sec} {eta}");
    bar
}

/// A spinner for work whose length is not known.
pub(crate) fn spinner(label: &str) -> ProgressBar {
    let spinner = ProgressBar::new_spinner();
    spinner.set_message(label.to_owned());
    spinner.enable_steady_tick(TICK);
    spinner
}

fn show(bar: &ProgressBar, total: Option<u64>, label: &str, template: &str) {
    if let Some(total) = total {
        bar.set_length(total);
    }
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
    bar.set_message(label.to_owned());
}
