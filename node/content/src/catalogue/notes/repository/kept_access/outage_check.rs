//! Decides whether the notes of pins answer a caller while the hub is down.

use std::collections::BTreeSet;
use std::time::Duration;

use dfnode_api::access::kept_access::{Token, TokenStatus};
use dfnode_http::StopWaitingReason;
use dfnode_node::get::Fetch;
use dfnode_node::notes::Reach;
use dfnode_source::hubs::{HubPath, is_hash};
use dfnode_tracker::{Extent, SourceFailure};
use tokio::select;

use super::pin_terms::AccessPin;
use super::token::GrantedFiles;
use crate::catalogue::notes::repository::token_refusals::IS_ASKING;
use crate::catalogue::notes::repository::{Repository, WantedFiles};
use crate::catalogue::notes::state::Notes;

const fn standing_after(outage_reason: StopWaitingReason) -> TokenStatus {
    match outage_reason {
        StopWaitingReason::Down => TokenStatus::Down,
        StopWaitingReason::Late => TokenStatus::Undecided,
    }
}

impl Repository {
    /// Asks the hub for a `file` that exists, with only the token, and notes a refusal.
    #[dfnode_base::compiled_once]
    pub(super) async fn ask(&self, caller: &Fetch, token: &Token, file: &HubPath) -> TokenStatus {
        let (notes, mut request) = (&self.notes, token.alone_in(caller));
        let Ok(url) = file.url() else {
            return TokenStatus::Undecided;
        };
        request.url = url;
        let (source, read) = (
            notes.node.sources().source(),
            request.for_source(Extent::Probe, Vec::new()),
        );
        let asking = async {
            match notes.ask_hub(&request, file, false).await {
                Ok(_) => TokenStatus::Accepted,
                Err(SourceFailure::NotFound) if source.is_hub_replaced(&read, file).await => {
                    TokenStatus::Down
                }
                Err(failure) => TokenStatus::of(&failure),
            }
        };
        let standing = select! {
            biased;
            standing = IS_ASKING.scope((), Box::pin(asking)) => standing,
            outage_reason = Box::pin(source.outage_reason(&read, Notes::wait_of_clients())) => standing_after(outage_reason),
        };
        if standing == TokenStatus::Refused {
            self.write_refusal(token).await;
        }
        standing
    }

    /// Ends the access of a token, if it has any and the hub refuses it now. The hub is asked for the pinned file in
    /// which the `refused` path of a URL ends, or else for a pin's sample.
    pub(crate) async fn ask_again(&self, caller: &Fetch, refused: &str) {
        let Some((token, pins)) = self.pins_for(caller).await else {
            return;
        };
        let mut ends = refused.match_indices('/').map(|(at, _)| &refused[at + 1..]);
        let named = ends.find_map(|path| {
            let pin = pins.iter().find(|it| it.files.listing.holds(path))?;
            Some(self.place.at(&pin.term.sample.0, path))
        });
        let file = named.unwrap_or_else(|| pins[0].term.sample_in(&self.place));
        if self.is_accepted(&token).await {
            self.ask(caller, &token, &file).await;
        }
    }

    fn in_pins(&self, pins: &[AccessPin]) -> Self {
        let path = &self.place.path;
        let holding = pins
            .iter()
            .map(|it| &it.files.listing)
            .filter(|it| it.holds(path));
        let times: BTreeSet<_> = pins.iter().map(|it| it.term.seconds).collect();
        Self {
            topic: self.topic.of_pins(times.into_iter().collect()),
            kept_digests: holding
                .filter_map(|it| it.digest_of(path))
                .map(str::to_owned)
                .collect(),
            ..self.clone()
        }
    }

    /// Whether this host has a note of the file at the place that may be for this caller. This admits nobody.
    pub(crate) async fn knows_file(&self, caller: &Fetch) -> bool {
        match self.pins_for(caller).await {
            Some((_, pins)) if self.in_pins(&pins).has_file().await => true,
            Some(_) | None => self.has_file().await,
        }
    }

    async fn has_file(&self) -> bool {
        let recalled = self.recall_file(WantedFiles::File, Reach::Here).await;
        recalled.is_some_and(|it| it.file.is_some())
    }

    /// Those of the `pins` that admit the token to the place.
    #[dfnode_base::compiled_once]
    async fn admitting(
        &self,
        token: &Token,
        pins: Vec<AccessPin>,
        standing: TokenStatus,
    ) -> Vec<AccessPin> {
        let (path, mut all) = (&self.place.path, Vec::new());
        for pin in pins {
            let mut scopes = vec![pin.each_file(), pin.whole()];
            if pin.files.listing.holds(path) {
                scopes.push(pin.file(path));
                scopes.extend(self.inherited_scopes(&pin, path).await);
            } else {
                scopes.push(GrantedFiles::Listing);
            }
            all.push((pin, scopes));
        }
        let scopes: BTreeSet<_> = all.iter().flat_map(|it| it.1.clone()).collect();
        let verdicts = self
            .verdicts(token, &Vec::from_iter(scopes), Reach::Wide)
            .await;
        all.retain(|(pin, scopes)| {
            let (series, time) = (pin.term.series, Duration::from_secs(pin.term.seconds));
            let old = pin.term.is_old().then(|| verdicts.old_history(series));
            let given = scopes.iter().map(|it| verdicts.history(it, series));
            given.chain(old).any(|it| it.admits(time, standing))
        });
        all.into_iter().map(|it| it.0).collect()
    }

    /// The notes that answer this caller: those of the pins that admit it to the place, if any, or else the public ones.
    ///
    /// Unless the hub has had a `outage_reason`, the node asks it once more, because a caller can make its own request fail.
    #[dfnode_base::compiled_once]
    pub async fn for_caller(
        &self,
        caller: &Fetch,
        outage_reason: Option<StopWaitingReason>,
    ) -> Self {
        let Some((token, mut pins)) = self.pins_for(caller).await else {
            return self.clone();
        };
        let path = &self.place.path;
        let is_pinned = pins.iter().any(|it| it.files.listing.holds(path));
        let revision = &self.place.revision;
        let is_other_commit =
            is_hash(revision) && pins.iter().all(|it| it.term.sample.0 != *revision);
        if is_other_commit || !is_pinned && !self.is_folder() && self.has_file().await {
            return self.clone();
        }
        let file = if is_pinned {
            pins.retain(|it| it.files.listing.holds(path));
            self.place.at(&pins[0].term.sample.0, path)
        } else {
            pins[0].term.sample_in(&self.place)
        };
        let standing = match outage_reason {
            Some(outage_reason) => standing_after(outage_reason),
            None => self.ask(caller, &token, &file).await,
        };
        let pins = self.admitting(&token, pins, standing).await;
        if pins.is_empty() {
            return self.clone();
        }
        self.in_pins(&pins)
    }
}
