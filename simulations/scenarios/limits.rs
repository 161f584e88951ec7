//! With a rate limit on every host, files arrive at that rate and the source sends one copy.

use crate::trial::cases;

cases! {
    a_small_file_arrives_at_the_limit => "limit-1m-crowd",
    a_limited_crowd_takes_one_copy => "limit-5m-crowd",
    limited_zones_take_one_copy => "limit-5m-zones",
    a_limited_holder_serves_four_hosts => "limit-5m-holder",
    the_largest_blocks_arrive_at_the_limit => "limit-40m-6gb",
}

cases! {
    long forms:
    blocks_that_take_seconds_keep_arriving => "limit-1m-6gb",
    blocks_that_take_seconds_are_read_once => "limit-1m-6gb-crowd",
    a_limited_holder_sends_a_hundred_gigabytes => "limit-5m-100gb",
    a_limited_crowd_reads_a_hundred_gigabytes => "limit-40m-100gb-crowd",
}
