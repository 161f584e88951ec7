//! Tests of the support library, without dfnode.

mod engines;
mod lab;
mod units;
