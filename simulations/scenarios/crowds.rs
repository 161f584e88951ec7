//! Fault-free flash crowds: the source sends one copy and all hosts finish quickly.

use dfnode_testkit::sizes::skips_long_form;

use crate::trial::{cases, holds};

cases! {
    a_lone_node_downloads_at_link_speed => "lone" trace "9f6c036847b55c12",
    two_nodes_take_one_copy => "two",
    eight_nodes_take_one_copy => "eight" trace "867de1527a00d734",
    eight_nodes_take_a_small_file => "eight-5mb",
    eight_nodes_come_near_the_bound => "eight-100mb",
    distant_nodes_come_near_the_bound => "far-apart",
    distant_nodes_fill_fast_links => "far-apart-1gbit",
    distant_nodes_that_start_late_catch_up => "far-apart-20mb",
    compressed_blocks_beat_the_plain_bound => "eight-compressed" trace "715e6f841a5b8921",
    thirty_nodes_with_gossip_take_one_copy => "thirty-with-gossip" trace "5c0f3ecd9b87f653",
    starts_within_a_second_take_one_copy => "spread-1s",
    starts_within_ten_seconds_take_one_copy => "spread-10s",
    starts_within_a_minute_take_one_copy => "spread-60s",
    a_weak_host_of_eight_holds_nobody_up => "one-weak-of-eight",
    a_one_block_file_is_read_once => "one-block",
    a_one_piece_file_is_read_once => "one-piece",
    simultaneous_downloads_of_a_small_file_finish_quickly => "one-piece-at-once",
    an_empty_file_is_complete_at_once => "empty",
    ten_nodes_come_near_the_bound => "crowd-10",
    a_hundred_nodes_come_near_the_bound => "crowd-100",
    gossip_that_loses_a_fifth_holds_nobody_up => "gossip-loses-a-fifth",
}

cases! {
    long forms:
    slow_hosts_do_not_delay_a_hundred_others => "slow-of-100",
    a_slow_source_sets_the_bound => "source-100-of-100",
    a_source_at_host_speed_nears_the_bound => "source-200-of-100",
    a_source_at_double_speed_nears_the_bound => "source-400-of-100",
}

#[test]
fn a_thousand_nodes_come_near_the_bound() {
    if skips_long_form() {
        return;
    }
    let report = holds("crowd-1000");
    assert!(
        report.control_percent <= 1.0,
        "control traffic is {} % of the file",
        report.control_percent
    );
}

#[test]
fn a_sampled_membership_changes_little() {
    if skips_long_form() {
        return;
    }
    let (full, sampled) = (holds("crowd-300"), holds("crowd-300-sampled"));
    let differ = |one: f64, other: f64| (one - other).abs() / one;
    assert!(
        differ(full.p99, sampled.p99) < 0.01,
        "{} and {}",
        full.p99,
        sampled.p99
    );
    // A host that knows fewer members takes its preferred set to be wider, and greets more neighbours.
    assert!(
        differ(full.control_percent, sampled.control_percent) < 0.1,
        "{} % and {} %",
        full.control_percent,
        sampled.control_percent
    );
}
