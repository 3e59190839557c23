//! The two formats of the metrics page: Prometheus' text format 0.0.4, which etcd uses, and OpenMetrics on
//! request.

use prometheus_client::encoding::{prometheus_text, text as open_metrics};
use prometheus_client::registry::Registry;

/// The format of the metrics page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// Prometheus's text format 0.0.4.
    Text,
    /// OpenMetrics 1.0.0.
    OpenMetrics,
}

impl Format {
    /// The format for a client with this `Accept` header: OpenMetrics only if the client accepts nothing
    /// else. Prometheus accepts both and prefers OpenMetrics, but the labels of buckets would then differ
    /// from etcd's: `le="1.0"`.
    pub(crate) fn accepted(accept: &str) -> Format {
        let (mut open_metrics, mut text) = (0.0, 0.0);
        for range in accept.split(',') {
            let mut parts = range.split(';').map(str::trim);
            let weight = match parts.next() {
                Some("application/openmetrics-text") => &mut open_metrics,
                Some("text/plain" | "text/*" | "*/*") => &mut text,
                _ => continue,
            };
            *weight = f64::max(*weight, quality(parts));
        }
        if open_metrics > 0.0 && text <= 0.0 {
            Format::OpenMetrics
        } else {
            Format::Text
        }
    }

    /// The `Content-Type` of a page in this format.
    pub(crate) fn content_type(self) -> &'static str {
        match self {
            Format::Text => "text/plain; version=0.0.4; charset=utf-8",
            Format::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }

    /// Writes the page in this format.
    pub(super) fn page(self, registry: &Registry) -> String {
        const INFALLIBLE: &str = "writing to a String does not fail";
        let mut page = String::new();
        match self {
            Format::Text => {
                prometheus_text::encode(&mut page, registry).expect(INFALLIBLE);
                // Only a `BareCounter` has no type, and this format lets a counter have any name.
                page.replace(" untyped\n", " counter\n")
            }
            Format::OpenMetrics => {
                open_metrics::encode(&mut page, registry).expect(INFALLIBLE);
                page
            }
        }
    }
}

/// The weight of a media range (RFC 9110, section 12.4.2); 1 if it has none.
fn quality<'a>(mut parameters: impl Iterator<Item = &'a str>) -> f64 {
    let weight = parameters.find_map(|parameter| parameter.strip_prefix("q="));
    weight.map_or(1.0, |weight| weight.parse().unwrap_or(0.0))
}

#[cfg(test)]
mod tests {
    use prometheus_client::metrics::histogram::Histogram;

    use super::*;
    use crate::metrics::register::BareCounter;

    #[test]
    fn open_metrics_is_for_those_who_take_nothing_else() {
        let prometheus = "application/openmetrics-text;version=1.0.0;q=0.5,application/openmetrics-text;version=0.0.1;q=0.4,text/plain;version=0.0.4;q=0.3,*/*;q=0.2";
        for (accept, format) in [
            ("", Format::Text),
            ("*/*", Format::Text),
            ("text/html, text/plain", Format::Text),
            ("application/openmetrics-text", Format::OpenMetrics),
            (prometheus, Format::Text),
            (
                "application/openmetrics-text;q=0.1, text/plain;q=0.2",
                Format::Text,
            ),
            ("application/openmetrics-text; q=0, */*;q=0", Format::Text),
            ("application/openmetrics-text;q=much", Format::Text),
            (
                "application/openmetrics-text;q=0.5,text/plain;q=0",
                Format::OpenMetrics,
            ),
        ] {
            assert_eq!(Format::accepted(accept), format, "{accept}");
        }
    }

    /// Dashboards compare the bounds of buckets as text.
    #[test]
    fn text_format_has_the_bounds_and_types_that_etcd_writes() {
        let mut registry = Registry::default();
        registry.register(
            "a",
            "A",
            Histogram::new([0.00001, 0.005, 1.0, 524_288.0, 1_048_576.0]),
        );
        registry.register("b", "B", BareCounter::default());

        let page = Format::Text.page(&registry);

        for bound in ["1e-05", "0.005", "1", "524288", "1.048576e+06", "+Inf"] {
            assert!(
                page.contains(&format!("a_bucket{{le=\"{bound}\"}} 0\n")),
                "{page}"
            );
        }
        assert!(page.ends_with("# TYPE b counter\nb 0\n"), "{page}");
    }
}
