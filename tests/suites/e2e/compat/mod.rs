//! Released programs and their data, beside the program under test.

mod api;
mod lent_outputs;
mod metrics;
mod releases;
mod unknown_kinds;
