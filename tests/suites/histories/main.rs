//! The checkers of histories: one for the rule for [`versions`], and one for content that [`digests`] name.
//!
//! In a [`run`] many files live through seeded stories at once. Meanwhile the [`nodes`], which are real processes, pause,
//! restart and are cut off. Afterwards a judge reads each file's history. Each checker has two tests with half of the
//! stories each. Only the one that cuts nodes off needs root.
//!
//! ```sh
//! sudo -E env "PATH=$PATH" DFNODE_HISTORIES_DOWNLOADS=100000 cargo test --release --workspace --test histories -- digests::
//! ```
//!
//! Four node processes serve callers of many files: over the control socket, as `dfnode get`, and through the proxy
//! with resumption. There are two kinds of story, each with its own filter and judge:
//!
//! - In `versions::` the files change, roll back and are redirected, with every kind of validator.
//! - In `digests::` two hubs, repositories or registries offer one digest. Either may be private, slow or gone, or hold
//!   back the file's end. The second may send altered bytes, another length or unrelated bytes, and may turn honest
//!   later. Four users ask for whole files and ranges. They differ in their tokens, and as `dfnode get` also in their
//!   user ids. Release 0.2.0 fails it with `AlteredBytes`.
//!
//! Bytes and the age of a confirmation are judged exactly. For outages and the order of versions, a judge allows for
//! the time that messages between nodes take: half a second, plus the time for which a node was paused, cut off or slow
//! to answer a heartbeat. A run on a busy machine has less *calm* time without these, and finds less.
//!
//! A violation prints the file's history and the variables that replay it. It keeps the nodes' logs and further
//! histories in a folder that it names. The seed fixes the steps but not their timing, so a replay plays the story many
//! times.
//!
//! | variable | effect |
//! |---|---|
//! | `DFNODE_HISTORIES_DOWNLOADS=100000` | the number of downloads, without resumptions |
//! | `DFNODE_HISTORIES_SEED=7`, `DFNODE_HISTORIES_FILE=123` | the seed; every file gets the story of this one |
//! | `DFNODE_HISTORIES_AT_ONCE=160` | the number of files in use at once; each has about two downloads per second |
//! | `DFNODE_HISTORIES_PROGRAM=PROGRAM` | another dfnode binary, by its absolute path |
//! | `DFNODE_E2E_LOG=debug` | the nodes' log level |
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
