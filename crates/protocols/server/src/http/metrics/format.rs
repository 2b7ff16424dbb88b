//! The two text formats of metrics, and the choice between them.

use std::collections::HashSet;

use axum::http::{HeaderMap, header};

/// An exposition format. Both have the same samples under the same names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    OpenMetrics,
    /// Version 0.0.4 of the Prometheus text format, which every tool reads.
    Prometheus,
}

impl Format {
    /// The format that the `Accept` header prefers. A wildcard, which curl sends, selects the
    /// Prometheus format; a request that matches neither format gets OpenMetrics.
    pub(crate) fn negotiate(headers: &HeaderMap) -> Self {
        let values = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
        let ranges: Vec<_> = values.flat_map(|value| value.split(',')).map(media_range).collect();
        let quality = |wanted: &str| {
            let matching = ranges.iter().filter(|(range, _)| range.eq_ignore_ascii_case(wanted));
            matching.map(|(_, quality)| *quality).reduce(f32::max)
        };
        let prometheus = ["text/plain", "text/*", "*/*"].into_iter().find_map(quality);
        let open_metrics = quality("application/openmetrics-text");
        match prometheus.unwrap_or(0.0) > open_metrics.unwrap_or(0.0) {
            true => Self::Prometheus,
            false => Self::OpenMetrics,
        }
    }

    pub(crate) const fn content_type(self) -> &'static str {
        match self {
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            Self::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
        }
    }

    /// Converts OpenMetrics text to this format.
    pub(super) fn convert(self, open_metrics: String) -> String {
        match self {
            Self::OpenMetrics => open_metrics,
            Self::Prometheus => to_prometheus(&open_metrics),
        }
    }
}

/// The media type and the quality of one element of an `Accept` header.
fn media_range(element: &str) -> (&str, f32) {
    let mut parts = element.split(';').map(str::trim);
    let range = parts.next().unwrap_or_default();
    let quality = parts.find_map(|part| part.strip_prefix("q=")?.parse().ok());
    (range, quality.unwrap_or(1.0))
}

/// The Prometheus format has no `UNIT` and `EOF` lines, and describes a counter under the name of
/// its samples, which ends in `_total`.
fn to_prometheus(open_metrics: &str) -> String {
    let types = open_metrics.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    let counters: HashSet<_> = types.filter_map(|line| line.strip_suffix(" counter")).collect();
    let mut text = String::with_capacity(open_metrics.len());
    for line in open_metrics.lines() {
        let mut words = line.splitn(4, ' ');
        match [words.next(), words.next(), words.next(), words.next()] {
            [Some("#"), Some("UNIT" | "EOF"), ..] => {}
            [Some("#"), Some(keyword), Some(name), Some(rest)] if counters.contains(name) => {
                text.extend(["# ", keyword, " ", name, "_total ", rest, "\n"]);
            }
            _ => text.extend([line, "\n"]),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn the_accept_header_selects_the_format() {
        let table = [
            ("*/*", Format::Prometheus),
            ("text/plain; version=0.0.4", Format::Prometheus),
            ("text/html,application/xml;q=0.9,*/*;q=0.8", Format::Prometheus),
            ("application/openmetrics-text;q=0.2, text/plain;q=0.3", Format::Prometheus),
            ("application/openmetrics-text;version=1.0.0;q=0.5,*/*;q=0.1", Format::OpenMetrics),
            ("Application/OpenMetrics-Text, */*", Format::OpenMetrics),
            ("text/plain;q=0, */*", Format::OpenMetrics),
            ("application/json", Format::OpenMetrics),
        ];
        for (accept, format) in table {
            let headers =
                HeaderMap::from_iter([(header::ACCEPT, HeaderValue::from_static(accept))]);
            assert_eq!(Format::negotiate(&headers), format, "{accept}");
        }
        assert_eq!(Format::negotiate(&HeaderMap::new()), Format::OpenMetrics);
    }

    #[test]
    fn the_prometheus_format_describes_counters_by_the_name_of_their_samples() {
        let open_metrics = "# HELP a_bytes Bytes sent\n# TYPE a_bytes counter\n\
            # UNIT a_bytes bytes\na_bytes_total 7\n# HELP b A gauge\n# TYPE b gauge\nb 1\n# EOF\n";
        let prometheus = "# HELP a_bytes_total Bytes sent\n# TYPE a_bytes_total counter\n\
            a_bytes_total 7\n# HELP b A gauge\n# TYPE b gauge\nb 1\n";
        assert_eq!(Format::Prometheus.convert(open_metrics.to_owned()), prometheus);
    }
}
