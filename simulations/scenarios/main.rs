//! Scenario tests of the production state machines. Each failure prints the seed that replays it.

mod caches;
mod crowds;
mod deaths;
mod events;
mod lies;
mod limits;
mod overload;
mod pace;
mod priorities;
mod record;
mod replays;
mod rollouts;
mod samples;
mod sites;
mod sources;
mod trial;
mod view;
mod zones;

/// With the system's allocator, a scenario spends a quarter of its time there.
#[global_allocator]
static HEAP: mimalloc::MiMalloc = mimalloc::MiMalloc;
