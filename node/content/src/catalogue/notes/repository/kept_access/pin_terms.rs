//! What a pin says about access to one repository.

use dfnode_api::access::kept_access::Token;
use dfnode_node::get::Fetch;
use dfnode_node::notes::Reach;
use dfnode_source::hubs::HubPath;
use serde::{Deserialize, Serialize};

use super::token::GrantedFiles;
use crate::catalogue::notes::repository::Repository;
use crate::catalogue::notes::repository::job_listing::NotedListing;

pub(super) const TERM: &str = "keeps access";
const MAX_TERM_BYTES: usize = 16 * 1024;

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct AccessTerm {
    pub(super) seconds: u64,
    /// Pins that overlap in time have the same. A grant counts only in its series, because nobody notes refusals
    /// between two series.
    pub(super) series: u64,
    /// The revision and path of a pinned file. It leads to the pin's listing, and shows whether the hub is down.
    pub(super) sample: (String, String),
    /// Whether the hub has called the repository ungated. The pins of release 0.5.0 do not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) is_ungated: Option<bool>,
}

impl AccessTerm {
    /// Whether its pin is of release 0.5.0, whose acceptances count for all its files.
    pub(super) const fn is_old(&self) -> bool {
        self.is_ungated.is_none()
    }

    pub(super) fn sample_in(&self, repository: &HubPath) -> HubPath {
        repository.at(&self.sample.0, &self.sample.1)
    }

    /// The scope of a grant for all files of its pin, whose listing has this `id`.
    pub(super) fn whole(&self, id: &str) -> GrantedFiles {
        if self.is_ungated == Some(true) {
            GrantedFiles::Ungated
        } else {
            GrantedFiles::Pin(id.to_owned())
        }
    }
}

/// A pin that keeps access.
pub(super) struct AccessPin {
    pub(super) term: AccessTerm,
    pub(super) files: NotedListing,
}

impl AccessPin {
    pub(super) fn file(&self, path: &str) -> GrantedFiles {
        GrantedFiles::file(&self.files.listing, path)
    }

    /// The scopes that cover the term's sample.
    pub(super) fn of_sample(&self) -> [GrantedFiles; 2] {
        [self.file(&self.term.sample.1), self.whole()]
    }

    /// The scope of a token that was given all files one by one.
    pub(super) fn each_file(&self) -> GrantedFiles {
        GrantedFiles::Pin(self.files.id.clone())
    }

    /// Like [`Self::each_file`], but that of an ungated repository also covers its later pins.
    pub(super) fn whole(&self) -> GrantedFiles {
        self.term.whole(&self.files.id)
    }
}

impl Repository {
    /// The terms of the current pins.
    #[dfnode_base::compiled_once]
    pub(super) async fn terms(&self) -> Vec<AccessTerm> {
        let mut terms = Vec::new();
        for note in self.topic.find(TERM, Reach::Here).await.of_pins {
            let json = self.topic.whole(&note, MAX_TERM_BYTES).await;
            terms.extend(json.and_then(|it| serde_json::from_str::<AccessTerm>(&it).ok()));
        }
        terms.sort_by_key(|it| it.series);
        terms
    }

    /// The caller's token, and the current pins, of which there is at least one.
    #[dfnode_base::compiled_once]
    pub(super) async fn pins_for(&self, caller: &Fetch) -> Option<(Token, Vec<AccessPin>)> {
        let (token, pins) = (Token::of(caller)?, self.pins().await);
        (!pins.is_empty()).then_some((token, pins))
    }

    pub(super) async fn pins(&self) -> Vec<AccessPin> {
        let mut pins = Vec::new();
        for term in self.terms().await {
            let mut at = self.with_path(&term.sample.1);
            at.topic = self.topic.of_pins(vec![term.seconds]);
            for files in at.job_listings(&term.sample.0, Reach::Here).await {
                let term = term.clone();
                pins.push(AccessPin { term, files });
            }
        }
        pins
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_keep_their_bytes() {
        for (stored, is_old) in [
            (r#"{"seconds":60,"series":7,"sample":["c","f"]}"#, true),
            (
                r#"{"seconds":60,"series":7,"sample":["c","f"],"is_ungated":false}"#,
                false,
            ),
        ] {
            let term: AccessTerm = serde_json::from_str(stored).unwrap();
            assert_eq!(serde_json::to_string(&term).unwrap(), stored);
            assert_eq!(term.is_old(), is_old);
        }
    }
}
