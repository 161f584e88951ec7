//! Parses the `Range` request header.

use hyper::header::{HeaderMap, RANGE};

/// Maximum number of ranges in one request.
const MAX_RANGES: usize = 4096;

/// A requested byte range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestedRange {
    /// Everything.
    All,
    /// The first and the inclusive last offset; `None` means to the end.
    From(u64, Option<u64>),
    /// A suffix of this length.
    Last(u64),
}

impl RequestedRange {
    /// Parses `Range`. Returns `None` for invalid or multiple ranges.
    pub(crate) fn of(headers: &HeaderMap) -> Option<Self> {
        match Self::all_of(headers)?[..] {
            [only] => Some(only),
            _ => None,
        }
    }

    /// Parses `Range`. Returns `None` for invalid or too many ranges, which are left to the upstream.
    pub(crate) fn all_of(headers: &HeaderMap) -> Option<Vec<Self>> {
        let mut values = headers.get_all(RANGE).iter();
        let Some(value) = values.next() else {
            return Some(vec![Self::All]);
        };
        let ranges = value.to_str().ok()?.trim().strip_prefix("bytes=")?;
        if values.next().is_some() || ranges.split(',').count() > MAX_RANGES {
            return None;
        }
        ranges.split(',').map(Self::parse).collect()
    }

    fn parse(range: &str) -> Option<Self> {
        let (first, last) = range.split_once('-')?;
        let number = |digits: &str| {
            let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
            is_number.then(|| digits.parse::<u64>().ok()).flatten()
        };
        match (first.trim(), last.trim()) {
            ("", last) => number(last).map(Self::Last),
            (first, "") => Some(Self::From(number(first)?, None)),
            (first, last) => {
                let (first, last) = (number(first)?, number(last)?);
                (first <= last).then_some(Self::From(first, Some(last)))
            }
        }
    }

    /// The same range without [`Self::Last`]. `None` if that needs the `length`, or cannot be satisfied.
    pub(crate) fn without_suffix(self, length: Option<u64>) -> Option<Self> {
        let Self::Last(_) = self else {
            return Some(self);
        };
        let (first, _) = self.within(length?)?;
        Some(Self::From(first, None))
    }

    /// Returns the start and exclusive end within `length` bytes, or `None` if the range is unsatisfiable.
    pub(crate) fn within(self, length: u64) -> Option<(u64, u64)> {
        match self {
            Self::All => Some((0, length)),
            Self::From(first, last) => {
                let end = last.map_or(length, |last| last.saturating_add(1).min(length));
                (first < length).then_some((first, end))
            }
            Self::Last(0) => None,
            Self::Last(count) => (length > 0).then(|| (length.saturating_sub(count), length)),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn of(text: &str) -> Option<RequestedRange> {
        let mut headers = HeaderMap::new();
        headers.insert(RANGE, text.parse().unwrap());
        RequestedRange::of(&headers)
    }

    #[test]
    fn ranges_are_read_or_left_to_the_upstream() {
        assert_eq!(
            RequestedRange::of(&HeaderMap::new()),
            Some(RequestedRange::All)
        );
        assert_eq!(of("bytes=5-"), Some(RequestedRange::From(5, None)));
        assert_eq!(of("bytes=5-9"), Some(RequestedRange::From(5, Some(9))));
        assert_eq!(of("bytes=-9"), Some(RequestedRange::Last(9)));
        for text in [
            "bytes=1-2,4-5",
            "bytes=9-5",
            "items=1-2",
            "bytes=a-",
            "bytes=-",
            "bytes=+1-",
        ] {
            assert_eq!(of(text), None, "{text}");
        }
    }

    #[test]
    fn a_part_beyond_the_end_does_not_exist() {
        assert_eq!(RequestedRange::From(9, None).within(10), Some((9, 10)));
        assert_eq!(RequestedRange::From(10, None).within(10), None);
        assert_eq!(RequestedRange::Last(20).within(10), Some((0, 10)));
        assert_eq!(RequestedRange::Last(0).within(10), None);
        assert_eq!(RequestedRange::All.within(0), Some((0, 0)));
        assert_eq!(
            RequestedRange::From(0, Some(u64::MAX)).within(10),
            Some((0, 10))
        );
    }

    proptest! {
        #[test]
        fn no_header_panics(text in "bytes=[0-9, -]{0,50}", length: u64) {
            if let Some((first, end)) = of(&text).and_then(|wanted| wanted.within(length)) {
                prop_assert!(first <= end && end <= length);
            }
        }
    }
}
