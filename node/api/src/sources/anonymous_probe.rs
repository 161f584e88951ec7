//! Asks a hub what it shows and gives without a credential.

use std::collections::BTreeMap;

use dfnode_http::{AUTHORIZATION_TTL, FallbackTimeout};
use dfnode_source::hubs::{FileLookupOptions, HubPath};
use dfnode_source::{Entry, Page, ReadRequest, Source};
use dfnode_tracker::{Extent, SourceFailure};
use futures::future::join_all;
use tokio::select;

use crate::get::Fetch;

/// How many files are asked for at once, after the hub has given the first.
const PARALLEL_QUESTIONS: usize = 16;
const QUESTION: FileLookupOptions = FileLookupOptions {
    max_age: AUTHORIZATION_TTL,
    wants_details: false,
};

/// The hub has failed, or has not answered in time.
pub(super) struct HubDown;

/// A hub's answer for the top folder of a revision.
pub(super) enum ListingOutcome {
    Shown(Page),
    Refused,
    Missing,
}

/// A file that a hub refuses or lacks.
#[derive(Debug)]
pub struct WithheldFile {
    /// The file.
    pub place: HubPath,
    /// The hub's answer.
    pub failure: SourceFailure,
}

/// Asks questions for one caller.
pub(super) struct HubProber<'a> {
    pub(super) source: &'a Source,
    pub(super) caller: &'a Fetch,
    pub(super) wait: FallbackTimeout,
}

impl HubProber<'_> {
    /// Lists the first page of `top`.
    pub(super) async fn list(&self, top: &HubPath) -> Result<ListingOutcome, HubDown> {
        let read = self.read(top)?;
        match self.in_time(&read, self.source.list(&read, None)).await? {
            Ok(page) => Ok(ListingOutcome::Shown(page)),
            Err(SourceFailure::Refused { .. }) => Ok(ListingOutcome::Refused),
            Err(SourceFailure::NotFound) if !self.source.is_hub_replaced(&read, top).await => {
                Ok(ListingOutcome::Missing)
            }
            Err(_) => Err(HubDown),
        }
    }

    /// Asks for `files` until the hub withholds one.
    pub(super) async fn find_withheld(
        &self,
        files: &[HubPath],
    ) -> Result<Option<WithheldFile>, HubDown> {
        let (first, rest) = files.split_at(files.len().min(1));
        for batch in [first].into_iter().chain(rest.chunks(PARALLEL_QUESTIONS)) {
            let asking: Vec<_> = batch.iter().map(|file| self.ask(file)).collect();
            for answer in join_all(asking).await {
                if let Some(withheld) = answer? {
                    return Ok(Some(withheld));
                }
            }
        }
        Ok(None)
    }

    async fn ask(&self, file: &HubPath) -> Result<Option<WithheldFile>, HubDown> {
        let read = self.read(file)?;
        let asking = self.source.describe(&read, file, QUESTION);
        match self.in_time(&read, asking).await? {
            Ok(_) => Ok(None),
            Err(failure @ (SourceFailure::Refused { .. } | SourceFailure::NotFound)) => {
                let place = file.clone();
                Ok(Some(WithheldFile { place, failure }))
            }
            Err(_) => Err(HubDown),
        }
    }

    fn read(&self, place: &HubPath) -> Result<ReadRequest, HubDown> {
        let mut request = self.caller.clone();
        request.drop_credentials();
        request.url = place.url().map_err(|_| HubDown)?;
        Ok(request.for_source(Extent::Probe, Vec::new()))
    }

    async fn in_time<T>(
        &self,
        read: &ReadRequest,
        asking: impl Future<Output = T>,
    ) -> Result<T, HubDown> {
        select! {
            biased;
            answer = asking => Ok(answer),
            _ = Box::pin(self.source.outage_reason(read, self.wait)) => Err(HubDown),
        }
    }
}

/// The files among `entries`. Those without a digest come first, because a hub hides the digests of what it refuses.
pub fn files_of<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> Vec<HubPath> {
    let mut files = Vec::from_iter(entries);
    files.retain(|it| !it.path.ends_with('/'));
    files.sort_by_key(|it| it.tag.is_some());
    files
        .iter()
        .filter_map(|it| HubPath::of(&it.url)?.ok())
        .collect()
}

/// Whether two hubs list the same commit. ModelScope names none, so there all files must have the same digests.
pub(super) fn is_same_commit(one: &Page, other: &Page) -> bool {
    let (ours, theirs) = (digests(one), digests(other));
    if one.commit.is_none() {
        let is_whole = |page: &Page| page.next.is_none() && page.entries.len() == ours.len();
        return ours == theirs && is_whole(one) && is_whole(other);
    }
    // The pages may end at different files, and digests of different lengths are of different kinds.
    let is_contradicted = ours.iter().any(|(path, digest)| {
        theirs
            .get(path)
            .is_some_and(|it| it.len() == digest.len() && it != digest)
    });
    one.commit == other.commit && !is_contradicted
}

fn digests(page: &Page) -> BTreeMap<&str, &str> {
    let entries = page.entries.iter();
    entries
        .filter_map(|it| Some((it.path.as_str(), it.tag.as_deref()?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_commit_every_digest_must_agree() {
        let page = |tag: Option<&str>| {
            let mut entry = Entry::new("a", "modelscope://o/r/a".parse().unwrap());
            entry.tag = tag.map(str::to_owned);
            Page::new(vec![entry], None)
        };
        assert!(is_same_commit(&page(Some("1")), &page(Some("1"))));
        assert!(!is_same_commit(&page(Some("1")), &page(Some("2"))));
        assert!(!is_same_commit(&page(None), &page(None)));
    }
}
