//! Collects the samples of one scrape and encodes them as Prometheus text.

use std::collections::BTreeMap;

use prometheus::TextEncoder;
use prometheus::proto::{
    Bucket, Counter, Gauge, Histogram, LabelPair, Metric as Sample, MetricFamily, MetricType,
};
use ratequeue_raft::HistogramCounts;

use super::table::{Kind, Metric, TABLE};
use crate::telemetry::stats::{ratio, shown};

/// Durations are recorded in microseconds and exported in seconds.
pub(super) const MICROS: u64 = 1_000_000;

/// The samples of one scrape.
#[derive(Debug, Default)]
pub(super) struct Exposition {
    /// Keyed by metric name.
    samples: BTreeMap<&'static str, Vec<Sample>>,
}

impl Exposition {
    /// Adds a sample of a gauge or a counter, with a value for each label of the metric.
    pub fn set(&mut self, metric: &Metric, labels: &[&str], value: f64) {
        let mut sample = sample(metric, labels);
        match metric.kind {
            Kind::Counter => {
                let mut counter = Counter::default();
                counter.set_value(value);
                sample.set_counter(counter);
            }
            Kind::Gauge => {
                let mut gauge = Gauge::default();
                gauge.set_value(value);
                sample.set_gauge(gauge);
            }
            Kind::Histogram => debug_assert!(false, "{} is no single value", metric.name),
        }
        self.samples.entry(metric.name).or_default().push(sample);
    }

    /// Adds an integer sample.
    pub fn count(&mut self, metric: &Metric, labels: &[&str], value: u64) {
        self.set(metric, labels, shown(value));
    }

    /// Adds a histogram, dividing its values by `unit`.
    pub fn histogram(
        &mut self,
        metric: &Metric,
        labels: &[&str],
        counts: &HistogramCounts,
        unit: u64,
    ) {
        debug_assert_eq!(metric.kind, Kind::Histogram, "{}", metric.name);
        let buckets = counts.up_to.iter().map(|(bound, count)| {
            let mut bucket = Bucket::default();
            bucket.set_upper_bound(ratio(*bound, unit));
            bucket.set_cumulative_count(*count);
            bucket
        });

        let mut histogram = Histogram::default();
        histogram.set_bucket(buckets.collect());
        histogram.set_sample_count(counts.count);
        histogram.set_sample_sum(ratio(counts.sum, unit));

        let mut sample = sample(metric, labels);
        sample.set_histogram(histogram);
        self.samples.entry(metric.name).or_default().push(sample);
    }

    /// Encodes the metrics that have samples, in table order.
    pub fn into_text(mut self) -> String {
        let families = TABLE.iter().filter_map(|metric| {
            let mut family = MetricFamily::default();
            family.set_metric(self.samples.remove(metric.name)?);
            family.set_name(metric.name.to_owned());
            family.set_help(metric.help.to_owned());
            family.set_field_type(match metric.kind {
                Kind::Counter => MetricType::COUNTER,
                Kind::Gauge => MetricType::GAUGE,
                Kind::Histogram => MetricType::HISTOGRAM,
            });
            Some(family)
        });

        let families: Vec<MetricFamily> = families.collect();
        TextEncoder::new().encode_to_string(&families).unwrap_or_else(|error| {
            tracing::error!(%error, "failed to encode the metrics");
            String::new()
        })
    }
}

fn sample(metric: &Metric, labels: &[&str]) -> Sample {
    debug_assert_eq!(metric.labels.len(), labels.len(), "a value for each label: {}", metric.name);
    let pairs = metric.labels.iter().zip(labels).map(|(name, value)| {
        let mut pair = LabelPair::default();
        pair.set_name((*name).to_owned());
        pair.set_value((*value).to_owned());
        pair
    });
    Sample::from_label(pairs.collect())
}
