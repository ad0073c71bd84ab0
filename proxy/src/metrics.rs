//! Prometheus metrics. No label depends on a request's content.

use prometheus::core::Collector;
use prometheus::{
    Histogram, HistogramOpts, IntCounterVec, IntGauge, Opts, Registry, Result, TextEncoder,
};

#[derive(Debug)]
pub struct Metrics {
    registry: Registry,
    pub forwarded: IntCounterVec,
    pub responses: IntCounterVec,
    pub errors: IntCounterVec,
    pub waiting: IntGauge,
    pub in_flight: IntGauge,
    pub buffered_bytes: IntGauge,
    pub wait_seconds: Histogram,
}

impl Metrics {
    pub fn new() -> Result<Self> {
        fn add<C: Collector + Clone + 'static>(registry: &Registry, metric: C) -> Result<C> {
            registry.register(Box::new(metric.clone())).map(|()| metric)
        }
        let registry = Registry::new_custom(Some("ratequeue_proxy".to_owned()), None)?;
        let counter = |name: &str, label, help: &str| {
            add(&registry, IntCounterVec::new(Opts::new(name, help), &[label])?)
        };
        let gauge = |name: &str, help: &str| add(&registry, IntGauge::new(name, help)?);
        let wait = HistogramOpts::new("wait_seconds", "Time until a request was admitted.")
            .buckets(vec![0.001, 0.005, 0.025, 0.1, 0.5, 2.5, 10.0, 60.0, 300.0]);
        Ok(Self {
            forwarded: counter("forwarded_total", "lease", "Requests sent to the upstream.")?,
            responses: counter("responses_total", "status", "Responses of the upstream.")?,
            errors: counter("errors_total", "code", "Error responses of the proxy itself.")?,
            waiting: gauge("waiting", "Requests that wait for a lease.")?,
            in_flight: gauge("in_flight", "Forwarded requests whose response has not ended.")?,
            buffered_bytes: gauge("buffered_bytes", "Size of the buffered request bodies.")?,
            wait_seconds: add(&registry, Histogram::with_opts(wait)?)?,
            registry,
        })
    }

    pub fn render(&self) -> String {
        TextEncoder::new().encode_to_string(&self.registry.gather()).unwrap_or_default()
    }
}

/// Counts one in a gauge until it is dropped.
#[derive(Debug)]
pub struct Counted(IntGauge);

impl Counted {
    pub fn new(gauge: &IntGauge) -> Self {
        gauge.inc();
        Self(gauge.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.dec();
    }
}
