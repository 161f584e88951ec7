//! The packages, the chart and the quick start.

mod chart;
mod packages;
mod quick_start;
