//! Writes the Prometheus text format (0.0.4): families with their help and type, and samples with labels. Knows none of
//! hastmon's metrics.

use std::fmt::Write as _;

/// The HTTP content type of the format.
pub(in crate::daemon) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::daemon) enum MetricType {
    /// A value that goes up and down.
    Gauge,
    /// A value that only grows. Its name ends in `_total`.
    Counter,
    /// Counts of observations by size.
    Histogram,
}

/// The output being built. Each family is written once, followed by all its samples.
#[derive(Debug, Default)]
pub(super) struct MetricsText {
    text: String,
    family: &'static str,
}

impl MetricsText {
    /// Begins a family: the samples that follow belong to it.
    pub(super) fn family(&mut self, name: &'static str, kind: MetricType, help: &str) {
        let type_name = match kind {
            MetricType::Gauge => "gauge",
            MetricType::Counter => "counter",
            MetricType::Histogram => "histogram",
        };
        self.family = name;
        // Writing to a string cannot fail.
        let _ = writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {type_name}");
    }

    /// Writes a sample of the current family.
    pub(super) fn sample(&mut self, labels: &[(&str, &str)], value: f64) {
        self.line("", labels, value);
    }

    /// Writes the samples of a histogram. `counts[n]` counts the values above the previous bound and at most
    /// `bounds[n]`. The last count is for all larger values.
    pub(super) fn histogram(&mut self, labels: &[(&str, &str)], bounds: &[&str], counts: &[u64], sum: f64) {
        let mut so_far = 0;
        let all = bounds.iter().copied().chain(["+Inf"]);
        for (bound, count) in all.zip(counts) {
            so_far += count;
            let labels: Vec<_> = labels.iter().copied().chain([("le", bound)]).collect();
            self.line("_bucket", &labels, so_far as f64);
        }
        self.line("_sum", labels, sum);
        self.line("_count", labels, so_far as f64);
    }

    fn line(&mut self, suffix: &str, labels: &[(&str, &str)], value: f64) {
        self.text.push_str(self.family);
        self.text.push_str(suffix);
        for (at, (name, value)) in labels.iter().enumerate() {
            let value = value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
            self.text.extend([if at == 0 { "{" } else { "," }, name, "=\"", &value, "\""]);
        }
        let end = if labels.is_empty() { "" } else { "}" };
        let _ = match value == f64::INFINITY {
            true => writeln!(self.text, "{end} +Inf"),
            false => writeln!(self.text, "{end} {value}"),
        };
    }

    /// Returns the finished text.
    pub(super) fn finish(self) -> String {
        self.text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn families_samples_and_histograms_follow_the_text_format() {
        let mut text = MetricsText::default();
        text.family("x_up", MetricType::Gauge, "Whether it is up.");
        text.sample(&[], 1.0);
        text.sample(&[("resource", "a\"b\\c\nd"), ("role", "primary")], 0.25);
        text.family("x_seconds", MetricType::Histogram, "How long.");
        text.histogram(&[("hook", "start")], &["0.1", "1"], &[2, 0, 1], 7.5);
        let expected = r#"# HELP x_up Whether it is up.
# TYPE x_up gauge
x_up 1
x_up{resource="a\"b\\c\nd",role="primary"} 0.25
# HELP x_seconds How long.
# TYPE x_seconds histogram
x_seconds_bucket{hook="start",le="0.1"} 2
x_seconds_bucket{hook="start",le="1"} 2
x_seconds_bucket{hook="start",le="+Inf"} 3
x_seconds_sum{hook="start"} 7.5
x_seconds_count{hook="start"} 3
"#;
        assert_eq!(text.finish(), expected);
    }
}
