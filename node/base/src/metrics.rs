//! The registry behind `/metrics`.
//!
//! A component declares a [`Metric`] beside the code that it measures. The first value registers it:
//!
//! ```
//! use dfnode_base::metrics::{Metric, Metrics};
//!
//! const LOOKUPS: Metric = Metric::new("lookup_duration_seconds", "How long names took to resolve");
//!
//! fn resolved(metrics: &Metrics, seconds: f64) {
//!     metrics.observe(LOOKUPS, &[0.01, 0.1, 1.0], &[("family", "ipv6")], seconds);
//! }
//! ```

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, text};
use prometheus_client::metrics::TypedMetric;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

/// A counter's name, help text and value.
pub type MetricRow = (&'static str, &'static str, u64);

/// A label's name and value. Both are constants of the program, so no remote can add series.
pub type Label = (&'static str, &'static str);

/// A metric's name, without the prefix `dfnode_` and a counter's suffix `_total`, and its help text.
#[derive(Debug, Clone, Copy)]
pub struct Metric {
    name: &'static str,
    help: &'static str,
}

impl Metric {
    /// Declares a metric. Use it with only one of [`Metrics::add`], [`Metrics::set`] and [`Metrics::observe`].
    pub const fn new(name: &'static str, help: &'static str) -> Self {
        Self { name, help }
    }
}

/// The metrics of one node and of the components around it. Clones share them.
#[derive(Debug, Clone)]
pub struct Metrics {
    registry: Arc<Registry>,
    values: Arc<Values>,
}

#[derive(Default)]
struct Values {
    counters: Mutex<Table<Counter>>,
    gauges: Mutex<Table<Gauge>>,
    histograms: Mutex<Table<Histogram>>,
    rows: Mutex<Vec<Rows>>,
}

/// The help text and the series of each name.
type Table<M> = BTreeMap<&'static str, (&'static str, BTreeMap<Vec<Label>, M>)>;
type Rows = Box<dyn Fn() -> Vec<MetricRow> + Send + Sync>;

impl Metrics {
    /// Creates an empty registry.
    #[doc(hidden)]
    pub fn new() -> Self {
        let values = Arc::<Values>::default();
        let mut registry = Registry::with_prefix("dfnode");
        registry.register_collector(Box::new(Arc::clone(&values)));
        let registry = Arc::new(registry);
        Self { registry, values }
    }

    /// Increases a counter.
    pub fn add(&self, metric: Metric, labels: &[Label], amount: u64) {
        series(
            &mut lock(&self.values.counters),
            metric,
            labels,
            Counter::default,
        )
        .inc_by(amount);
    }

    /// Counts the times that a new entry has found a bounded `table` full.
    #[doc(hidden)]
    pub fn add_table_full(&self, table: &'static str, times: u64) {
        const FULL: Metric = Metric::new(
            "table_full",
            "Times that a new entry found a bounded table full",
        );
        if times > 0 {
            self.add(FULL, &[("table", table)], times);
        }
    }

    /// Sets a gauge.
    pub fn set(&self, metric: Metric, labels: &[Label], value: i64) {
        series(
            &mut lock(&self.values.gauges),
            metric,
            labels,
            Gauge::default,
        )
        .set(value);
    }

    /// Adds a value to a histogram. `buckets` are the ascending upper bounds, the same in every call.
    pub fn observe(&self, metric: Metric, buckets: &[f64], labels: &[Label], value: f64) {
        let new = || Histogram::new(buckets.iter().copied());
        series(&mut lock(&self.values.histograms), metric, labels, new).observe(value);
    }

    /// Registers counters that `rows` reads at each scrape. Rows of the same name are summed.
    #[doc(hidden)]
    pub fn add_rows(&self, rows: impl Fn() -> Vec<MetricRow> + Send + Sync + 'static) {
        lock(&self.values.rows).push(Box::new(rows));
    }

    /// Renders all metrics in the text format of Prometheus.
    #[doc(hidden)]
    pub fn render(&self) -> String {
        let mut page = String::new();
        // Writing to a string does not fail.
        let _ = text::encode(&mut page, &self.registry);
        page
    }
}

impl Collector for Values {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut rows = Table::<Counter>::new();
        for (name, help, value) in lock(&self.rows).iter().flat_map(|read| read()) {
            series(&mut rows, Metric { name, help }, &[], Counter::default).inc_by(value);
        }
        encode(&rows, &mut encoder)?;
        encode(&lock(&self.counters), &mut encoder)?;
        encode(&lock(&self.gauges), &mut encoder)?;
        encode(&lock(&self.histograms), &mut encoder)
    }
}

impl fmt::Debug for Values {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Values")
    }
}

fn series<'a, M>(
    table: &'a mut Table<M>,
    metric: Metric,
    labels: &[Label],
    new: impl FnOnce() -> M,
) -> &'a M {
    let (_, all) = table
        .entry(metric.name)
        .or_insert_with(|| (metric.help, BTreeMap::new()));
    all.entry(labels.to_vec()).or_insert_with(new)
}

fn encode<M: EncodeMetric + TypedMetric>(
    table: &Table<M>,
    encoder: &mut DescriptorEncoder<'_>,
) -> fmt::Result {
    for (name, (help, all)) in table {
        let mut family = encoder.encode_descriptor(name, &format!("{help}."), None, M::TYPE)?;
        // A family would print empty braces for a metric without labels.
        if let Some(only) = all.get(&Vec::new()).filter(|_| all.len() == 1) {
            only.encode(family)?;
            continue;
        }
        for (labels, one) in all {
            one.encode(family.encode_family(labels)?)?;
        }
    }
    Ok(())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_is_rendered_with_its_labels() {
        let metrics = Metrics::new();
        for (why, amount) in [("slow", 2), ("gone", 1), ("slow", 3)] {
            metrics.add(Metric::new("losses", "Losses"), &[("why", why)], amount);
        }
        metrics.set(Metric::new("depth", "Depth"), &[], -4);
        for value in [0.5, 2.0] {
            metrics.observe(
                Metric::new("wait", "Waits"),
                &[1.0],
                &[("on", "disk")],
                value,
            );
        }
        let expected = r#"# HELP dfnode_losses Losses.
# TYPE dfnode_losses counter
dfnode_losses_total{why="gone"} 1
dfnode_losses_total{why="slow"} 5
# HELP dfnode_depth Depth.
# TYPE dfnode_depth gauge
dfnode_depth -4
# HELP dfnode_wait Waits.
# TYPE dfnode_wait histogram
dfnode_wait_sum{on="disk"} 2.5
dfnode_wait_count{on="disk"} 2
dfnode_wait_bucket{le="1.0",on="disk"} 1
dfnode_wait_bucket{le="+Inf",on="disk"} 2
# EOF
"#;
        assert_eq!(metrics.render(), expected);
        assert_eq!(Metrics::new().render(), "# EOF\n");
    }

    #[test]
    fn rows_of_all_components_are_shown_once() {
        let metrics = Metrics::new();
        metrics.add_rows(|| vec![("a", "A", 1)]);
        metrics.add_rows(|| vec![("a", "A", 2), ("b", "B", 7)]);
        let page = metrics.render();
        let values: Vec<_> = page.lines().filter(|line| !line.starts_with('#')).collect();
        assert_eq!(values, ["dfnode_a_total 3", "dfnode_b_total 7"]);
    }
}
