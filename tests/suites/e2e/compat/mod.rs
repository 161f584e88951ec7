//! Released programs and their data, beside the program under test.

mod lent_outputs;
mod releases;
mod unknown_kinds;
