//! The console in a browser, and `dfnode demo`.

mod demo;
mod large;
mod page;
mod rollouts;
mod top;
