//! Counters without labels, which are cheap enough to count every packet.

use std::sync::atomic::{AtomicU64, Ordering};

/// Declares a struct of [`Counter`]s, with a method `rows` that returns a [`MetricRow`](crate::MetricRow) for each.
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
