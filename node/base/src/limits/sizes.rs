//! Human-readable byte counts and rates.

use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A number of bytes as people write it: `50G`, `64KiB`, `1.5GB`.
///
/// `K`, `M`, `G`, `T` and `P` (or `KB`, …) are powers of 1000; `Ki`, `Mi`, … (or `KiB`, …) are powers of 1024.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ByteSize(pub u64);

/// A number of bytes per second, written as a [`ByteSize`] with or without `/s`. Never zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ByteRate(NonZeroU64);

/// Why a byte count cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseBytesError {
    /// It does not begin with a number.
    #[error("`{0}` does not begin with a number; write for example 10M, 1.5G or 64KiB")]
    Number(String),
    /// The unit is unknown.
    #[error(
        "`{0}` is not a unit of bytes; use K, M, G, T (powers of 1000) or KiB, MiB, GiB, TiB (powers of 1024)"
    )]
    Unit(String),
    /// The number does not fit.
    #[error("`{0}` is too large")]
    TooLarge(String),
    /// The rate is zero.
    #[error("a limit must be above zero; leave it out for no limit")]
    Zero,
}

impl ByteRate {
    /// `bytes` per second.
    pub const fn per_sec(bytes: NonZeroU64) -> Self {
        Self(bytes)
    }

    /// Bytes per second.
    pub const fn get(self) -> u64 {
        self.0.get()
    }
}

impl FromStr for ByteSize {
    type Err = ParseBytesError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim();
        let end = text
            .find(|c: char| !c.is_ascii_digit() && c != '.' && c != '_')
            .unwrap_or(text.len());
        let (number, unit) = text.split_at(end);
        let unit =
            unit_bytes(unit.trim()).ok_or_else(|| ParseBytesError::Unit(unit.trim().to_owned()))?;
        let number = number.replace('_', "");
        let (whole, part) = number.split_once('.').unwrap_or((&number, ""));
        if whole.is_empty() || part.contains('.') || (number.contains('.') && part.is_empty()) {
            return Err(ParseBytesError::Number(text.to_owned()));
        }
        let too_large = || ParseBytesError::TooLarge(text.to_owned());
        let whole: u128 = whole.parse().map_err(|_| too_large())?;
        let scale = 10_u128
            .checked_pow(u32::try_from(part.len()).map_err(|_| too_large())?)
            .ok_or_else(too_large)?;
        let part: u128 = if part.is_empty() {
            0
        } else {
            part.parse().map_err(|_| too_large())?
        };
        let bytes = whole
            .checked_mul(unit)
            .zip(part.checked_mul(unit))
            .and_then(|(whole, part)| whole.checked_add(part / scale))
            .ok_or_else(too_large)?;
        u64::try_from(bytes).map(Self).map_err(|_| too_large())
    }
}

fn unit_bytes(unit: &str) -> Option<u128> {
    let lower = unit.to_ascii_lowercase();
    let (base, letter) = match lower.strip_suffix("ib").or_else(|| lower.strip_suffix('i')) {
        Some(letter) if !letter.is_empty() => (1024_u128, letter),
        Some(_) => return None,
        None => (1000, lower.strip_suffix('b').unwrap_or(&lower)),
    };
    let power = match letter {
        "" => 0,
        "k" => 1,
        "m" => 2,
        "g" => 3,
        "t" => 4,
        "p" => 5,
        _ => return None,
    };
    Some(base.pow(power))
}

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNITS: [(u64, &str); 8] = [
            (1 << 40, "TiB"),
            (1_000_000_000_000, "TB"),
            (1 << 30, "GiB"),
            (1_000_000_000, "GB"),
            (1 << 20, "MiB"),
            (1_000_000, "MB"),
            (1 << 10, "KiB"),
            (1_000, "KB"),
        ];
        let exact = UNITS
            .iter()
            .find(|(unit, _)| self.0 >= *unit && self.0.is_multiple_of(*unit));
        match exact {
            Some((unit, name)) => write!(f, "{}{name}", self.0 / unit),
            None => write!(f, "{}B", self.0),
        }
    }
}

impl FromStr for ByteRate {
    type Err = ParseBytesError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim();
        // `Mbps` always means bits, and is refused.
        let mut suffixes = ["/s", "/S", "/sec", "Bps"].into_iter();
        let size = suffixes.find_map(|suffix| text.strip_suffix(suffix));
        let size: ByteSize = size.unwrap_or(text).parse()?;
        NonZeroU64::new(size.0)
            .map(Self)
            .ok_or(ParseBytesError::Zero)
    }
}

impl fmt::Display for ByteRate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/s", ByteSize(self.get()))
    }
}

impl TryFrom<String> for ByteSize {
    type Error = ParseBytesError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<ByteSize> for String {
    fn from(size: ByteSize) -> Self {
        size.to_string()
    }
}

impl TryFrom<String> for ByteRate {
    type Error = ParseBytesError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<ByteRate> for String {
    fn from(rate: ByteRate) -> Self {
        rate.to_string()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn size(text: &str) -> Result<u64, ParseBytesError> {
        text.parse::<ByteSize>().map(|size| size.0)
    }

    #[test]
    fn sizes_are_read_as_people_write_them() {
        assert_eq!(size("10M"), Ok(10_000_000));
        assert_eq!(size("40MB"), Ok(40_000_000));
        assert_eq!(size("1.5G"), Ok(1_500_000_000));
        assert_eq!(size("64KiB"), Ok(65_536));
        assert_eq!(size(" 2 GiB "), Ok(2 << 30));
        assert_eq!(size("50Gi"), Ok(50 << 30));
        assert_eq!(size("1_000P"), Ok(10_u64.pow(18)));
        assert_eq!(size("0"), Ok(0));
        assert_eq!(size("0.1KiB"), Ok(102));
        assert_eq!("8M/s".parse().map(ByteRate::get), Ok(8_000_000));
    }

    #[test]
    fn invalid_sizes_report_the_reason() {
        assert!(matches!(size(""), Err(ParseBytesError::Number(_))));
        assert!(matches!(size("fast"), Err(ParseBytesError::Unit(_))));
        assert!(matches!(size("1.2.3"), Err(ParseBytesError::Number(_))));
        assert!(matches!(size("10Mbit"), Err(ParseBytesError::Unit(unit)) if unit == "Mbit"));
        assert!(matches!(
            size("99999999999T"),
            Err(ParseBytesError::TooLarge(_))
        ));
        assert!(matches!(
            size("1.0000000000000000000000000000000000000001K"),
            Err(ParseBytesError::TooLarge(_))
        ));
        assert_eq!("0".parse::<ByteRate>(), Err(ParseBytesError::Zero));
    }

    proptest! {
        #[test]
        fn a_size_reads_back_what_it_writes(bytes: u64) {
            prop_assert_eq!(size(&ByteSize(bytes).to_string()), Ok(bytes));
        }

        #[test]
        fn no_text_panics(text in ".{0,40}") {
            let _ = text.parse::<ByteRate>();
        }
    }
}
