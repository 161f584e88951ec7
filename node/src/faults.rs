//! Fault injection for tests. Active only in debug builds.

use bytes::Bytes;

/// Names the fault to inject: `flip-relay` or `sign-wrong`.
#[cfg(debug_assertions)]
const FAULT_VARIABLE: &str = "DFNODE_TEST_FAULT";

/// A fault that this node injects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Fault {
    /// No fault.
    #[default]
    None,
    /// Blocks uploaded to peers have one byte flipped.
    FlipRelay,
    /// Blocks read from the source are altered before they are hashed, signed and served.
    SignWrong,
}

/// Injects the configured fault, if any.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Faults(Fault);

impl Faults {
    /// Takes the fault from the configuration, or else from the environment.
    #[cfg(debug_assertions)]
    pub(crate) fn new(wanted: Fault) -> Self {
        let named = std::env::var(FAULT_VARIABLE).unwrap_or_default();
        Self(match (wanted, named.as_str()) {
            (Fault::None, "flip-relay") => Fault::FlipRelay,
            (Fault::None, "sign-wrong") => Fault::SignWrong,
            (wanted, _) => wanted,
        })
    }

    /// A release build injects no faults.
    #[cfg(not(debug_assertions))]
    pub(crate) const fn new(_wanted: Fault) -> Self {
        Self(Fault::None)
    }

    /// Applies the fault to a block that is being uploaded.
    pub(crate) fn on_upload(self, block: Bytes) -> Bytes {
        if self.0 == Fault::FlipRelay {
            flipped(&block)
        } else {
            block
        }
    }

    /// Applies the fault to a block from the source, before it is hashed.
    pub(crate) fn on_source(self, block: Bytes) -> Bytes {
        if self.0 == Fault::SignWrong {
            flipped(&block)
        } else {
            block
        }
    }
}

fn flipped(block: &[u8]) -> Bytes {
    let mut bytes = block.to_vec();
    if let Some(first) = bytes.first_mut() {
        *first ^= 1;
    }
    bytes.into()
}
