//! The values of `keep-free` and `share-space`.

use std::fmt;
use std::str::FromStr;

use dfnode_base::limits::ByteSize;
use serde::{Serialize, Serializer};

/// The default of `share-space`.
pub const DEFAULT_SHARE_SPACE: Portion = Portion::Percent(50);

/// A part of some space, such as a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Portion {
    /// A share of it.
    Percent(u8),
    /// A fixed size.
    Size(ByteSize),
}

impl Portion {
    /// The bytes that this means in a space of `total` bytes.
    pub fn of(self, total: u64) -> u64 {
        match self {
            Self::Percent(percent) => total.saturating_mul(u64::from(percent)) / 100,
            Self::Size(size) => size.0,
        }
    }
}

impl FromStr for Portion {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if let Some(number) = text.strip_suffix('%') {
            let percent = number.trim().parse().ok().filter(|percent| *percent < 100);
            let wrong = || format!("`{text}` is not a whole share from 0% to 99%");
            return percent.map(Self::Percent).ok_or_else(wrong);
        }
        if text
            .parse::<f64>()
            .is_ok_and(|number| number > 0.0 && number <= 100.0)
        {
            return Err(format!(
                "`{text}` has no unit; write a share such as 20%, or a size such as 50G"
            ));
        }
        text.parse()
            .map(Self::Size)
            .map_err(|error| format!("{error}; a share such as 20% also works"))
    }
}

impl fmt::Display for Portion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Percent(percent) => write!(f, "{percent}%"),
            Self::Size(size) => size.fmt(f),
        }
    }
}

impl Serialize for Portion {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_and_sizes_read_back() {
        for (text, bytes) in [
            ("20%", 2000),
            (" 0 % ", 0),
            ("1Ki", 1024),
            ("50B", 50),
            ("0", 0),
        ] {
            let value: Portion = text.parse().unwrap();
            assert_eq!(value.of(10_000), bytes, "{text}");
            assert_eq!(value.to_string().parse(), Ok(value));
        }
    }

    #[test]
    fn ambiguous_and_impossible_shares_are_refused() {
        for text in ["20", "0.2", "100%", "-5%", "%", "much", ""] {
            assert!(text.parse::<Portion>().unwrap_err().contains('%'), "{text}");
        }
    }
}
