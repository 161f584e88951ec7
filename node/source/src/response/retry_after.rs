//! The long pauses that a source with a rate limit asks for.
//!
//! A task waits for at most a minute, because other callers may have another quota, and the proxy's clients wait by
//! themselves. After that each caller decides. It finds the pause in the text of its error, which all releases can read.

use std::fmt;
use std::time::Duration;

use dfnode_tracker::SourceFailure;
use hyper::header::HeaderMap;

/// A pause that is worth both a message and the wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pause {
    status: u16,
    /// How long it lasts.
    pub length: Duration,
}

impl Pause {
    /// Up to this length, a pause is like those between any attempts.
    pub const SHORT: Duration = Duration::from_secs(8);
    /// A longer pause is cut to this. Hugging Face counts requests in windows of five minutes.
    pub const MAX: Duration = Duration::from_mins(10);
    /// The limit on the pauses that a caller waits out without progress.
    pub const MAX_IN_A_ROW: u32 = 5;

    fn new(status: u16, length: Duration) -> Option<Self> {
        let length = length.min(Self::MAX);
        (Self::SHORT < length).then_some(Self { status, length })
    }

    /// The pause that `failure` asks for.
    pub fn of(failure: &SourceFailure) -> Option<Self> {
        let SourceFailure::Busy {
            status,
            retry_after_ms,
        } = failure
        else {
            return None;
        };
        Self::new(*status, Duration::from_secs(retry_after_ms.div_ceil(1000)))
    }

    /// The pause that the end of a message names.
    pub fn in_text(text: &str) -> Option<Self> {
        let (_, rest) = text.rsplit_once(" is busy (status ")?;
        let (status, rest) = rest.split_once(')')?;
        let (_, seconds) = rest.strip_suffix(" s")?.rsplit_once(' ')?;
        Self::new(
            status.parse().ok()?,
            Duration::from_secs(seconds.parse().ok()?),
        )
    }
}

/// Continues a sentence that begins with the source.
impl fmt::Display for Pause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (status, seconds) = (self.status, self.length.as_secs());
        let cut = if self.length == Self::MAX {
            "at least "
        } else {
            ""
        };
        write!(
            f,
            "is busy (status {status}) and asks for a pause of {cut}{seconds} s"
        )
    }
}

/// The time until every exhausted quota is renewed, from headers such as `RateLimit: "api";r=0;t=55`.
pub(crate) fn until_renewal(headers: &HeaderMap) -> Option<Duration> {
    let values = headers.get_all("ratelimit").iter();
    let quotas = values
        .filter_map(|it| it.to_str().ok())
        .flat_map(|it| it.split(','));
    let seconds = quotas.filter_map(|quota| {
        let number = |name: &str| {
            quota.split(';').find_map(|parameter| {
                let (key, value) = parameter.split_once('=')?;
                value
                    .trim()
                    .parse::<u64>()
                    .ok()
                    .filter(|_| key.trim() == name)
            })
        };
        number("t").filter(|_| number("r") == Some(0))
    });
    // The source may have rounded down.
    Some(Duration::from_secs(seconds.max()?.saturating_add(1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exhausted_quotas_are_waited_for() {
        for (value, expected) in [
            (r#""api";r=0;t=55"#, Some(56)),
            (r#""a"; t=9; r=0, "b";r=0;t=299, "c";r=1;t=900"#, Some(300)),
            (r#""api";r=12;t=55"#, None),
            (r#""api";r=0;t=-1"#, None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert("ratelimit", value.parse().unwrap());
            assert_eq!(
                until_renewal(&headers),
                expected.map(Duration::from_secs),
                "{value}"
            );
        }
    }

    #[test]
    fn the_message_keeps_the_words_that_releases_parse() {
        let pause = Pause::new(429, Duration::from_secs(301)).unwrap();
        let released = "is busy (status 429) and asks for a pause of 301 s";
        assert_eq!(pause.to_string(), released);
    }

    #[test]
    fn a_pause_is_found_in_its_message() {
        let of = |seconds| Pause::new(429, Duration::from_secs(seconds));
        assert_eq!(Pause::in_text(&format!("it {}", of(301).unwrap())), of(301));
        assert_eq!(
            Pause::in_text(&format!("it {}", of(3600).unwrap())),
            of(600)
        );
        assert_eq!(
            [of(2), of(8), Pause::in_text("it is busy (status 429)")],
            [None; 3]
        );
    }
}
