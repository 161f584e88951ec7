//! A suite with every kind of outcome, which `main.rs` compiles and hands to the runner.

#[path = "../../src/notes.rs"]
mod notes;
#[path = "../../src/skip.rs"]
mod skip;

#[test]
fn alone() {
    skip::postpone_until_alone();
}

#[test]
fn bad_abort() {
    std::process::abort();
}

#[test]
fn bad_after_a_skip() {
    skip::skip("needs nothing");
    panic!("the message");
}

#[test]
fn bad_alone() {
    skip::postpone_until_alone();
    panic!();
}

#[test]
fn bad_exit() {
    std::process::exit(0);
}

#[test]
fn lacks() {
    skip::skip_unless_ci("needs a unicorn");
}

#[test]
#[ignore = "a reason"]
fn marked() {}

#[test]
#[should_panic]
fn panics() {
    panic!("unseen");
}
