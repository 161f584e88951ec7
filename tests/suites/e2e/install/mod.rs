//! The packages and the chart.

mod chart;
mod packages;
