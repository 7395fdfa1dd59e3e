//! The text format of Prometheus (version 0.0.4).

use std::fmt::{Display, Write as _};

use crate::metrics::Metric;

/// The body of one response.
#[derive(Debug, Default)]
pub struct Exposition {
    text: String,
    /// The labels that every sample has.
    common: String,
}

/// Writes the samples of one metric. Label values are given in the order of the metric's labels.
pub struct Family<'a> {
    out: &'a mut Exposition,
    metric: &'a Metric,
}

impl Exposition {
    pub fn with_labels(common: &[(&'static str, &str)]) -> Self {
        let mut out = Self::default();
        push_labels(&mut out.common, common.iter().copied());
        out
    }

    pub fn family<'a>(&'a mut self, metric: &'a Metric) -> Family<'a> {
        let Metric { name, kind, help, .. } = metric;
        let _ = writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        Family { out: self, metric }
    }

    /// Writes a metric without labels.
    pub fn value(&mut self, metric: &Metric, value: impl Display) {
        self.family(metric).sample(&[], value);
    }

    /// Writes a metric without labels, which has no sample if its value is unknown.
    pub fn optional(&mut self, metric: &Metric, value: Option<u64>) {
        let mut family = self.family(metric);
        value.into_iter().for_each(|value| family.sample(&[], value));
    }

    /// Writes a metric with one label.
    pub fn by_label(
        &mut self,
        metric: &Metric,
        samples: impl IntoIterator<Item = (impl Display, impl Display)>,
    ) {
        let mut family = self.family(metric);
        samples.into_iter().for_each(|(label, value)| family.sample(&[&label.to_string()], value));
    }

    pub fn into_text(self) -> String {
        self.text
    }
}

impl Family<'_> {
    pub fn sample(&mut self, labels: &[&str], value: impl Display) {
        self.line("", labels, None, &value);
    }

    /// Takes the cumulative count of each bound, the total count, and the sum of the values.
    pub fn histogram<T: Display>(&mut self, labels: &[&str], (buckets, total, sum): (Vec<(T, u64)>, u64, T)) {
        for (bound, count) in buckets {
            self.line("_bucket", labels, Some(&bound.to_string()), &count);
        }
        self.line("_bucket", labels, Some("+Inf"), &total);
        self.line("_sum", labels, None, &sum);
        self.line("_count", labels, None, &total);
    }

    fn line(&mut self, suffix: &str, values: &[&str], bound: Option<&str>, value: &dyn Display) {
        let Metric { name, labels, optional_labels, .. } = *self.metric;
        let names = labels.iter().chain(optional_labels).copied();
        debug_assert!((labels.len()..=names.clone().count()).contains(&values.len()), "the labels of {name}");
        let mut all = self.out.common.clone();
        push_labels(&mut all, names.zip(values.iter().copied()).chain(bound.map(|bound| ("le", bound))));
        let _ = if all.is_empty() {
            writeln!(self.out.text, "{name}{suffix} {value}")
        } else {
            writeln!(self.out.text, "{name}{suffix}{{{all}}} {value}")
        };
    }
}

fn push_labels<'a>(out: &mut String, labels: impl Iterator<Item = (&'static str, &'a str)>) {
    for (name, value) in labels {
        if !out.is_empty() {
            out.push(',');
        }
        out.push_str(name);
        out.push_str("=\"");
        for c in value.chars() {
            match c {
                '\\' => out.push_str("\\\\"),
                '"' => out.push_str("\\\""),
                '\n' => out.push_str("\\n"),
                c => out.push(c),
            }
        }
        out.push('"');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_value_cannot_break_out_of_its_quotes() {
        let mut out = Exposition::with_labels(&[]);
        let metric = Metric { name: "x", kind: "gauge", help: "X.", labels: &["t"], optional_labels: &[] };
        out.family(&metric).sample(&["a\"b\\c\nd"], 1);
        assert!(out.into_text().ends_with("x{t=\"a\\\"b\\\\c\\nd\"} 1\n"));
    }
}
