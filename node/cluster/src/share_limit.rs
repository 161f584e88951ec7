//! The setting `share-limit`.

use std::str::FromStr;
use std::time::Duration;

use dfnode_base::limits::ByteSize;
use dfnode_view::size;
use humantime::{format_duration, parse_duration};
use serde::{Deserialize, Serialize};

const UNLIMITED: &str = "unlimited";
const OFF: &str = "off";

/// What one user may share on a host: `unlimited`, `off`, or one or both of `size=100G,ttl=30d`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ShareLimit {
    text: String,
    bytes: u64,
    ttl: Duration,
}

impl ShareLimit {
    /// How long a share may last.
    pub(crate) const fn ttl(&self) -> Duration {
        self.ttl
    }

    /// Checks a new share that lasts for `ttl`, and with which its user's shares have `bytes` together.
    pub(crate) fn check(&self, bytes: u64, ttl: Duration) -> Result<(), String> {
        if self.text == OFF {
            Err(
                "shares are turned off on this host (the setting share-limit); ask an operator"
                    .to_owned(),
            )
        } else if ttl > self.ttl {
            let limit = format_duration(self.ttl).to_string().replace(' ', "");
            Err(format!(
                "a share may last at most {limit} on this host (the setting share-limit); give --ttl {limit} or less"
            ))
        } else if bytes > self.bytes {
            Err(format!(
                "one user may share {} on this host (the setting share-limit), and this would make at least {}; share less, or end others with `dfnode unshare`",
                size(self.bytes),
                size(bytes)
            ))
        } else {
            Ok(())
        }
    }
}

impl Default for ShareLimit {
    fn default() -> Self {
        Self {
            text: UNLIMITED.to_owned(),
            bytes: u64::MAX,
            ttl: Duration::MAX,
        }
    }
}

impl FromStr for ShareLimit {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let wrong = || {
            format!(
                "`{text}` is no limit for shares; write size=100G, ttl=30d, both with a comma between them, {UNLIMITED}, or {OFF} to refuse all shares"
            )
        };
        let (mut bytes, mut ttl) = (None, None);
        for part in text.split(',').filter(|_| text != UNLIMITED && text != OFF) {
            match part
                .split_once('=')
                .map(|(key, value)| (key.trim(), value.trim()))
            {
                Some(("size", value)) if bytes.is_none() => {
                    bytes = Some(value.parse::<ByteSize>().map_err(|_| wrong())?.0);
                }
                Some(("ttl", value)) if ttl.is_none() => {
                    let span = parse_duration(value).ok().filter(|it| it.as_secs() > 0);
                    ttl = Some(span.ok_or_else(wrong)?);
                }
                Some(_) | None => return Err(wrong()),
            }
        }
        Ok(Self {
            text: text.to_owned(),
            bytes: bytes.unwrap_or(u64::MAX),
            ttl: ttl.unwrap_or(Duration::MAX),
        })
    }
}

impl TryFrom<String> for ShareLimit {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<ShareLimit> for String {
    fn from(limit: ShareLimit) -> Self {
        limit.text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_limits_what_it_names() {
        for (text, is_allowed) in [
            ("unlimited", Some(true)),
            ("size=1M, ttl=1h", Some(true)),
            ("size=999K", Some(false)),
            ("ttl=59m", Some(false)),
            ("off", Some(false)),
            ("", None),
            ("10M", None),
            ("ttl=0s", None),
            ("size=1M,size=2M", None),
        ] {
            let allows = |it: ShareLimit| it.check(1_000_000, Duration::from_hours(1)).is_ok();
            assert_eq!(text.parse().ok().map(allows), is_allowed, "{text}");
        }
    }
}
