//! Progress bars for long operations. They are drawn on standard error, and only if it is a
//! terminal.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

/// The longest interval between two redraws.
const TICK: Duration = Duration::from_millis(100);

/// A bar for the `total` bytes of a file, or a byte counter for a pipe, whose length is unknown.
pub fn bytes(total: Option<u64>, label: &str) -> ProgressBar {
    let bar = spinner(label);
    go_on(&bar, total, label);
    bar
}

/// Switches a bar that [`bytes()`] created to the next step of the work.
pub fn go_on(bar: &ProgressBar, total: Option<u64>, label: &str) {
    let template = match total {
        Some(_) => "{msg} {wide_bar} {binary_bytes}/{binary_total_bytes} {eta}",
        None => "{spinner} {msg}: {binary_bytes} ({binary_bytes_per_sec})",
    };
    show(bar, total, label, template);
}

/// A bar for `total` items.
pub fn count(total: u64, label: &str) -> ProgressBar {
    let bar = spinner(label);
    show(&bar, Some(total), label, "{msg} {wide_bar} {human_pos}/{human_len} {per_sec} {eta}");
    bar
}

/// A spinner for work whose length is not known.
pub fn spinner(label: &str) -> ProgressBar {
    let spinner = ProgressBar::new_spinner();
    spinner.set_message(label.to_owned());
    spinner.enable_steady_tick(TICK);
    spinner
}

/// Shows what a command is waiting for. Without a terminal, each new message is printed once.
pub fn announce(spinner: &ProgressBar, message: String) {
    if spinner.is_hidden() && spinner.message() != message {
        eprintln!("{message}");
    }
    spinner.set_message(message);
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
