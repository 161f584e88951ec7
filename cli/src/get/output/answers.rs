//! Reruns the output tests with injected system call results, to imitate file systems that tests cannot mount.

#[expect(clippy::print_stderr, reason = "what is skipped is told")]
#[path = "../../../../tests/forced/mod.rs"]
mod forced;

use forced::{again, expect_success};

const OUTPUTS: &str = "get::output::tests::";
const REPLACED: &str = "get::output::tests::a_replaced_file_";
const OLD: &str = "get::output::tests::an_old_file_outlives_";
const MADE_MEANWHILE: &str = "get::output::tests::a_file_that_another_user_makes_meanwhile_";

#[test]
fn a_clone_of_nothing_is_no_copy() {
    // ZFS 2.2.0 reports success for a partial clone.
    expect_success(again(OUTPUTS, "ioctl:retval=0", None));
}

#[test]
fn where_the_kernel_copies_nothing_it_is_done_by_hand() {
    // Overlays on kernels 5.6 to 5.10 copy 0 bytes.
    expect_success(again(OUTPUTS, "copy_file_range:retval=0", None));
    expect_success(again(OUTPUTS, "copy_file_range:error=ETXTBSY", None));
}

#[test]
fn a_nameless_file_that_cannot_be_linked_is_copied() {
    expect_success(again(OUTPUTS, "linkat:error=EPERM", None));
}

#[test]
fn an_old_file_that_cannot_be_replaced_is_written_over() {
    // A mount point, and a file system with fixed permissions.
    expect_success(again(REPLACED, "/^rename:error=EBUSY", None));
    expect_success(again(REPLACED, "fchmod:error=EPERM", None));
    // A file that belongs to the owner of a sticky folder.
    expect_success(again(REPLACED, "/^rename:error=EPERM", None));
}

#[test]
fn another_users_file_that_cannot_be_replaced_is_not_written_over() {
    expect_success(again(MADE_MEANWHILE, "/^rename:error=EPERM", None));
}

#[test]
fn an_old_file_that_can_only_be_written_over_outlives_a_failed_download() {
    expect_success(again(OLD, "fchmod:error=EPERM", None));
}
