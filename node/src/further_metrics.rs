//! Declares counters, and collects those of other components in the process, such as the proxy.

use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// A counter's name, help text and value.
pub type MetricRow = (&'static str, &'static str, u64);

/// Declares a struct of [`Counter`]s, with a method `rows` that returns a [`MetricRow`] for each.
///
/// An entry reads `field: "name" => "Help text",` and appears in `/metrics` as `dfnode_name_total`. Other crates
/// publish their rows with [`Handle::show_metrics`](crate::Handle::show_metrics).
#[macro_export]
macro_rules! counters {
    (
        $(#[$attribute:meta])*
        $visibility:vis struct $stats:ident { $($field:ident: $name:literal => $help:literal,)+ }
    ) => {
        $(#[$attribute])*
        #[derive(Debug, Default)]
        $visibility struct $stats {
            $(#[doc = $help] $visibility $field: $crate::Counter,)+
        }

        impl $stats {
            /// Returns the current values, in the order of declaration.
            $visibility fn rows(&self) -> Vec<$crate::MetricRow> {
                vec![$(($name, $help, self.$field.get())),+]
            }
        }
    };
}

/// A monotonic counter that threads can share.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Increases the counter by `amount`.
    pub fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    /// Returns the current value.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

type Rows = Box<dyn Fn() -> Vec<MetricRow> + Send + Sync>;

/// The callback that supplies another component's counters.
#[derive(Default)]
pub(crate) struct FurtherMetrics(OnceLock<Rows>);

impl FurtherMetrics {
    pub(crate) fn set(&self, rows: Rows) {
        // Only one component registers counters, so later calls are ignored.
        let _ = self.0.set(rows);
    }

    pub(crate) fn rows(&self) -> Vec<MetricRow> {
        self.0.get().map(|rows| rows()).unwrap_or_default()
    }
}

impl fmt::Debug for FurtherMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FurtherMetrics(…)")
    }
}
