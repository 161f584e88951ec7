//! What a test and the runner tell each other. Both compile this file.

/// The variable that names the file to which a test appends its notes, one per line: what it lacks, or [`WANTS_ALONE`].
pub(crate) const FILE: &str = "TEST_RUNNER_NOTES";
/// The variable that is `true` if no other test runs.
pub(crate) const IS_ALONE: &str = "TEST_RUNNER_ALONE";
/// The note of a test that has ended in order to be started again, alone.
pub(crate) const WANTS_ALONE: &str = "alone";
