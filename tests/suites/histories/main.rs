//! The checkers of histories: one for the rule for [`versions`], and one for content that [`digests`] name.
//!
//! In a [`run`] many files live through seeded stories at once. Meanwhile the [`nodes`], which are real processes, pause,
//! restart and are cut off. Afterwards a judge reads each file's history. tests/README.md lists the commands and
//! variables.
#![expect(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    clippy::print_stderr,
    reason = "test code, which measures real time and shows what it sees"
)]

mod clients;
mod digests;
mod listener;
mod namespace;
mod nodes;
mod report;
mod run;
mod timeline;
mod versions;
