//! The `traceparent` of W3C Trace Context, which names a span of a distributed trace.

use dfnode_base::ambient::random_bytes;
use serde::{Deserialize, Serialize};

/// A span and its trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceParent {
    /// The trace's id.
    pub trace: [u8; 16],
    /// The span's id.
    pub span: [u8; 8],
    /// Whether the trace is recorded.
    pub is_sampled: bool,
}

impl TraceParent {
    /// The header's name.
    pub const HEADER: &str = "traceparent";

    /// Reads the header's value. Returns `None` for an invalid one, which the standard says to ignore.
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields = text.trim().split('-');
        let [version] = field(fields.next()?)?;
        let (trace, span) = (field(fields.next()?)?, field(fields.next()?)?);
        let [flags] = field(fields.next()?)?;
        // Only a later version may have further fields.
        let is_known = version != 0xff && (version > 0 || fields.next().is_none());
        (is_known && trace != [0; 16] && span != [0; 8]).then_some(Self {
            trace,
            span,
            is_sampled: flags & 1 == 1,
        })
    }

    /// Names a new span in the trace of `parent`, or in a new trace.
    pub fn below(parent: Option<Self>) -> Self {
        Self {
            trace: parent.map_or_else(random_bytes, |parent| parent.trace),
            span: random_bytes(),
            is_sampled: true,
        }
    }
}

fn field<const N: usize>(digits: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    hex::decode_to_slice(digits, &mut bytes).ok()?;
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_values_are_read() {
        let (trace, span) = ("ab".repeat(16), "cd".repeat(8));
        let read = |text: String| TraceParent::parse(&text).map(|it| (it.span, it.is_sampled));
        assert_eq!(
            read(format!("00-{trace}-{span}-01")),
            Some(([0xcd; 8], true))
        );
        assert_eq!(
            read(format!("01-{trace}-{span}-02-x")),
            Some(([0xcd; 8], false))
        );
        for text in [
            String::new(),
            format!("00-{trace}-{span}"),
            format!("00-{trace}-{span}-01-x"),
            format!("ff-{trace}-{span}-01"),
            format!("00-{span}-{span}-01"),
            format!("00-{}-{span}-01", "0".repeat(32)),
            format!("00-{trace}-{}-01", "0".repeat(16)),
            format!("00-{trace}-{span}-é"),
        ] {
            assert_eq!(read(text.clone()), None, "{text}");
        }
    }
}
