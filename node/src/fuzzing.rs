//! Entry points of the fuzz targets listed in `docs/internals/fuzzing.md`. Compiled only for fuzzing and tests.

use dfnode_base::limits::{ByteRate, ByteSize};
use dfnode_transport::cluster_key::ClusterKeys;
use dfnode_transport::discovery::JoinTarget;

pub use crate::control::fuzzing::control;
#[cfg(fuzzing)]
pub use dfnode_source::fuzzing::{body, head, listing};
#[cfg(fuzzing)]
pub use dfnode_store::fuzzing::record;
#[cfg(fuzzing)]
pub use dfnode_transport::fuzzing::{admission, block, deltas, demux, lane, replay, seal};

/// Fuzzes the parsers of cluster keys, join targets and byte counts. Parsed values must round-trip.
pub fn texts(bytes: &[u8]) {
    let Ok(text) = str::from_utf8(bytes) else {
        return;
    };
    if let Ok(keys) = text.parse::<ClusterKeys>() {
        let tokens: Vec<String> = keys.accepted().map(ToString::to_string).collect();
        assert!((1..=2).contains(&tokens.len()) && !keys.is_open());
        assert_eq!(tokens.join("\n").parse(), Ok(keys));
    }
    if let Ok(target) = text.parse::<JoinTarget>() {
        assert_eq!(target.to_string().parse(), Ok(target));
    }
    if let Ok(size) = text.parse::<ByteSize>() {
        assert_eq!(size.to_string().parse(), Ok(size));
    }
    if let Ok(rate) = text.parse::<ByteRate>() {
        assert!(rate.get() > 0);
        assert_eq!(rate.to_string().parse(), Ok(rate));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_corpora_pass() {
        dfnode_testkit::corpus::replay(&[("node_texts", texts), ("node_control", control)]);
    }
}
