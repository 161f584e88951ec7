//! The rule for *kept access*: who gets the pin of a gated or private repository while its hub is down.
//!
//! **A caller gets a file of such a pin only if the hub has given that file to its token within the pin's time, has
//! refused that token nothing in the repository since, and neither refuses nor limits it at this moment.**
//!
//! Only bearer tokens count. Members keep a hash of each, from which a password could be guessed.

use std::time::Duration;

use dfnode_source::{Auth, secrets};
use dfnode_tracker::SourceFailure;

use crate::get::Fetch;

/// A caller's bearer token. It does not print.
pub struct Token(String);

impl Token {
    /// The token of a request that has exactly one `Authorization`.
    pub fn of(request: &Fetch) -> Option<Self> {
        let mut all = secrets(&request.url, &request.headers, request.auth());
        all.retain(|(name, _)| name == "authorization");
        let [(_, value)] = &all[..] else { return None };
        let (scheme, token) = value.trim().split_once(' ')?;
        let is_bearer = scheme.eq_ignore_ascii_case("bearer");
        is_bearer.then(|| Self(token.trim().to_owned()))
    }

    /// Returns `request` with this token and no header, so that the hub judges nothing but the token.
    pub fn alone_in(&self, request: &Fetch) -> Fetch {
        let (mut request, token) = (request.clone(), self.0.clone());
        request.headers.clear();
        request.with_auth(Auth::Bearer { token })
    }

    /// A hash of the token at one repository. It has no key, so it must get one before it is kept or sent.
    pub fn digest(&self, repository: &str) -> [u8; 32] {
        let text = format!("{:?}", (repository, &self.0));
        blake3::derive_key("dfnode 1 token at a repository", text.as_bytes())
    }
}

/// What a hub does with a token at this moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenStatus {
    /// It gives the file.
    Accepted,
    /// It refuses the file, or denies that the file exists.
    Refused,
    /// It fails, or does not answer.
    Down,
    /// It is alive and has not decided, as when it limits the rate. Any caller can bring that about.
    Undecided,
}

impl TokenStatus {
    /// The meaning of a failed request for a file that exists.
    pub const fn of(failure: &SourceFailure) -> Self {
        match failure {
            SourceFailure::Refused { .. } | SourceFailure::NotFound => Self::Refused,
            SourceFailure::Busy { status: ..500, .. }
            | SourceFailure::Final { .. }
            | SourceFailure::Changed => Self::Undecided,
            SourceFailure::Busy { .. } | SourceFailure::Transient { .. } => Self::Down,
        }
    }
}

/// How long ago a hub last gave a file to a token and refused that token any, as far as the reachable hosts remember.
#[derive(Debug, Clone, Copy)]
pub struct GrantHistory {
    /// The age of the last acceptance. In doubt, it must be too high.
    pub accepted: Option<Duration>,
    /// The age of the last refusal. In doubt, it must be too low.
    pub refused: Option<Duration>,
}

impl GrantHistory {
    /// The age of the acceptance, unless a refusal has followed it.
    pub fn unrefused_age(self) -> Option<Duration> {
        self.accepted
            .filter(|age| self.refused.is_none_or(|refused| *age < refused))
    }

    /// Whether the last answer is an acceptance within this `time`.
    pub fn is_within(self, time: Duration) -> bool {
        self.unrefused_age().is_some_and(|age| age < time)
    }

    /// Whether the token gets the file of a pin that keeps access for `time`.
    pub fn admits(self, time: Duration, standing: TokenStatus) -> bool {
        matches!(standing, TokenStatus::Accepted | TokenStatus::Down) && self.is_within(time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_word_within_the_time_admits() {
        let failed = |status| {
            TokenStatus::of(&SourceFailure::Busy {
                status,
                retry_after_ms: 0,
            })
        };
        let untrusted = TokenStatus::of(&SourceFailure::Final {
            what: String::new(),
        });
        for (accepted, refused, standing, expected) in [
            (Some(9), None, failed(503), true),
            (Some(3), Some(4), TokenStatus::Down, true),
            (None, None, TokenStatus::Down, false),
            (Some(10), None, TokenStatus::Down, false),
            (Some(3), Some(3), TokenStatus::Down, false),
            (Some(3), Some(2), TokenStatus::Down, false),
            (Some(3), None, failed(429), false),
            (Some(3), None, untrusted, false),
            (
                Some(3),
                None,
                TokenStatus::of(&SourceFailure::NotFound),
                false,
            ),
        ] {
            let [accepted, refused] = [accepted, refused].map(|it| it.map(Duration::from_secs));
            let history = GrantHistory { accepted, refused };
            let admits = history.admits(Duration::from_secs(10), standing);
            assert_eq!(admits, expected, "{history:?} {standing:?}");
        }
    }

    #[test]
    fn only_one_bearer_token_counts() {
        let request = || Fetch::new("hf://o/r/f".parse().unwrap());
        let digest = |values: &[&str]| {
            let mut request = request();
            let header = |it: &&str| ("Authorization".to_owned(), (*it).to_owned());
            request.headers = values.iter().map(header).collect();
            Token::of(&request).map(|it| it.digest("r"))
        };
        let token = "a".to_owned();
        let of_get = Token::of(&request().with_auth(Auth::Bearer { token })).unwrap();
        assert_eq!(digest(&["bearer a"]), Some(of_get.digest("r")));
        assert_ne!(digest(&["Bearer a"]), Some(of_get.digest("other")));
        assert_ne!(digest(&["Bearer a"]), digest(&["Bearer b"]));
        for values in [&[][..], &["Basic YTpi"], &["Bearer "], &["Bearer a"; 2]] {
            assert_eq!(digest(values), None, "{values:?}");
        }
    }
}
