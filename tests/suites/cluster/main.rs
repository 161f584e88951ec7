//! Tests with several nodes in one process, on loopback, against a source that counts requests.

#![expect(
    clippy::cast_precision_loss,
    reason = "what is compared is far below the 52 bits of a mantissa"
)]

mod access;
mod callers;
mod crowd;
mod deltas;
mod failures;
mod fixture;
mod forgers;
mod guests;
mod large_cache;
mod layers;
mod liars;
mod operations;
mod priorities;
mod removal;
mod restart;
mod settings;
mod single_responses;
mod sizes;
mod slow_peers;
mod status;
mod streams;
mod versions;
mod wait_reasons;
