//! Rates and sizes in the settings.

use std::fmt::Display;
use std::str::FromStr;

use dfnode_node::limits::{ByteRate, ByteSize, ParseBytesError};
use serde::de::Error as _;
use serde::{Deserialize as _, Deserializer, Serialize, Serializer};
use toml::Value;

/// A rate in bytes per second.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rate {
    /// The rate.
    pub bytes: ByteRate,
    /// Set if the user may have meant bits. It does not survive serialization.
    pub warning: Option<String>,
}

impl FromStr for Rate {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bytes: ByteRate = text.parse().map_err(|error| {
            if matches!(&error, ParseBytesError::Unit(unit) if unit.contains("bit") || unit.ends_with("bps")) {
                return format!("`{text}` counts bits, but rates are in bytes per second; divide by 8, so that 100 Mbit/s is 12.5M");
            }
            error.to_string()
        })?;
        let warning = bits_warning(text, bytes.get());
        Ok(Self { bytes, warning })
    }
}

impl Serialize for Rate {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.bytes.serialize(serializer)
    }
}

/// Warns if `text`, which is read as `bytes` per second, has the small `b` that usually stands for bits.
pub fn bits_warning(text: &str, bytes: u64) -> Option<String> {
    let size = text.split('/').next()?.trim();
    size.ends_with('b').then(|| {
        let (meant, eighth) = (ByteSize(bytes), ByteSize(bytes.div_ceil(8)));
        format!("`{text}` is read as bytes per second, not bits; write {eighth} if you mean bits, or {meant} if you mean bytes")
    })
}

/// Reads a size or rate that the file gives as a text or as a number of bytes.
pub(crate) fn text_or_number<'de, D, T>(deserializer: D) -> Result<Option<T>, D::Error>
where
    D: Deserializer<'de>,
    T: FromStr<Err: Display>,
{
    let text = match Value::deserialize(deserializer)? {
        Value::String(text) => text,
        Value::Integer(bytes) => bytes.to_string(),
        Value::Float(_)
        | Value::Boolean(_)
        | Value::Datetime(_)
        | Value::Array(_)
        | Value::Table(_) => {
            return Err(D::Error::custom(
                "write a number of bytes, or a text such as \"1.5G\"",
            ));
        }
    };
    text.parse().map(Some).map_err(D::Error::custom)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_b_means_bytes_and_warns() {
        for (text, warns) in [
            ("100Mb/s", true),
            ("100 mb", true),
            ("0.1Gb/sec", true),
            ("100MB/s", false),
            ("100MBps", false),
            ("100m", false),
        ] {
            let rate: Rate = text.parse().unwrap();
            assert_eq!(rate.bytes.get(), 100_000_000, "{text}");
            let advises = rate.warning.is_some_and(|it| it.contains("write 12500KB"));
            assert_eq!(advises, warns, "{text}");
        }
        for text in ["100Mbit/s", "100Mbps", "100 mbit"] {
            assert!(text.parse::<Rate>().unwrap_err().contains("counts bits"));
        }
    }
}
