//! Reruns the output tests with injected system call results, to imitate file systems that tests cannot mount.

use dfnode_testkit::forced::{again, expect_success};

const OUTPUTS: &str = "get::output::tests::";
const REPLACED: &str = "get::output::tests::a_replaced_file_";
const WRITERS: &str = "get::output::tests::writers_";
const OLD: &str = "get::output::tests::pipes::an_old_file_outlives_";
const MADE_MEANWHILE: &str = "get::output::tests::a_file_that_another_user_makes_meanwhile_";

#[test]
fn an_incomplete_reflink_falls_back_to_copying() {
    // ZFS 2.2.0 reports success for a partial clone.
    expect_success(again(OUTPUTS, "ioctl:retval=0", None));
}

#[test]
fn a_failed_kernel_copy_falls_back() {
    // Overlays on kernels 5.6 to 5.10 copy 0 bytes.
    expect_success(again(OUTPUTS, "copy_file_range:retval=0", None));
    expect_success(again(OUTPUTS, "copy_file_range:error=ETXTBSY", None));
}

#[test]
fn a_draft_needs_no_nameless_file() {
    expect_success(again(OUTPUTS, "linkat:error=EPERM", None));
}

#[test]
fn a_file_needs_neither_a_rename_nor_a_link() {
    expect_success(again(WRITERS, "/^(rename|linkat):error=EPERM", None));
}

#[test]
fn an_unreplaceable_file_is_overwritten() {
    // A mount point, and a file system with fixed permissions.
    expect_success(again(REPLACED, "/^rename:error=EBUSY", None));
    expect_success(again(REPLACED, "fchmod:error=EPERM", None));
    // A file that belongs to the owner of a sticky folder.
    expect_success(again(REPLACED, "/^rename:error=EPERM", None));
}

#[test]
fn another_users_unreplaceable_file_is_not_overwritten() {
    expect_success(again(MADE_MEANWHILE, "/^rename:error=EPERM", None));
}

#[test]
fn an_unreplaceable_file_survives_a_failed_download() {
    expect_success(again(OLD, "fchmod:error=EPERM", None));
}
