//! Gives the [rule](crate::catalogue::name_resolution) the images that a tag has had, and records further ones.

use std::collections::BTreeSet;

use dfnode_api::stale_if_error::StaleResolution;
use dfnode_node::internal_api::JobNote;
use dfnode_node::notes::{Note, Reach};
use dfnode_node::ops::SoughtTask;
use dfnode_node::{Handle, OutagePulls};
use tokio::time::Instant;

use super::image_notes::{INDEX, ImageNote, note_name};
use super::tasks_at;
use crate::catalogue::Catalogue;
use crate::catalogue::name_resolution::{VersionChooser, VersionClaim};
use crate::catalogue::notes::note_topic::{RefusalAge, Topic};
use crate::catalogue::notes::version_claims::{ClaimLocation, ClaimOrigin, KnownVersions, words};
use crate::image::manifest::is_own_platform;
use crate::image::{ImageName, ImagePart};

/// The limit on the note of the digests that a job has of an image.
const MAX_PARTS_BYTES: usize = 1024 * 1024;

fn parts_note(digest: &str) -> String {
    format!("parts {digest}")
}

/// A tag, for one kind of client.
pub(crate) struct Tag<'a> {
    node: &'a Handle,
    topic: Topic,
    image: ImageName,
    /// The name of its plain note.
    name: String,
}

impl<'a> Tag<'a> {
    /// Returns `None` if `image` names a digest, or this host does not stand in for registries.
    pub(super) fn of(node: &'a Handle, image: ImageName, name: String) -> Option<Self> {
        let topic = Topic::of(node, image.url()?.join("/").ok()?)?;
        image.digest().is_none().then_some(Self {
            node,
            topic,
            image,
            name,
        })
    }

    fn accepting(node: &'a Handle, image: &ImageName, media_type: &str) -> Option<Self> {
        Self::of(
            node,
            image.clone(),
            note_name(image.url()?.path(), media_type)?,
        )
    }

    async fn known(&self, reach: Reach) -> KnownVersions {
        let claims = ClaimLocation::of(&self.topic, &self.name);
        let (mut known, found) = tokio::join!(
            claims.read(RefusalAge::default(), reach),
            self.topic.find(&self.name, reach)
        );
        for (word, note) in words(&found) {
            if note.travels
                && let Some(content) = ImageNote::of(note).and_then(|it| it.content)
            {
                known.add_plain(word, note, content.digest);
            }
        }
        known
    }

    /// What the tag means to an engine, which wants all layers of its platform.
    pub(super) async fn meaning(&self, reach: Reach) -> Option<StaleResolution> {
        let with_members = self.node.settings().outage_pulls() == OutagePulls::All;
        let known = self
            .known(if with_members { reach } else { Reach::Here })
            .await;
        self.choose(&known, with_members, true).await
    }

    fn is_blocked(&self, digest: &str) -> bool {
        let url = self.image.at(digest).url();
        url.is_some_and(|url| self.node.hooks().policy().check_url(&url).is_err())
    }

    async fn choose(
        &self,
        known: &KnownVersions,
        with_members: bool,
        asks_members: bool,
    ) -> Option<StaleResolution> {
        let mut choice = VersionChooser::among(&known.counting(with_members))
            .without(|digest| self.is_blocked(digest));
        let has_pin = choice.candidates.iter().any(|it| it.is_pinned);
        let own = known.counting(false);
        while let Some(claim) = choice.open() {
            // Such an image counts as whole unless it is found not to be.
            let is_promised = claim.is_pinned
                || !has_pin
                    && (known.names(ClaimOrigin::Preheat, &claim.version)
                        || own.iter().all(|it| it.version != claim.version));
            let lacking = self.lacking(claim, is_promised, asks_members).await;
            choice.tell(lacking);
        }
        choice.meaning(self.image.to_string())
    }

    async fn lacking(
        &self,
        claim: &VersionClaim,
        is_promised: bool,
        asks_members: bool,
    ) -> Option<usize> {
        let mut parts = self.parts_of_job(&claim.version).await;
        if parts.is_none() {
            parts = Catalogue::of(self.node)
                .parts_of(self.image.at(&claim.version))
                .await;
        }
        if parts.is_none() && is_promised {
            parts = Some(vec![self.sought(&claim.version)?]);
        }
        let parts = parts?;
        let found = self.topic.find_files(&parts, asks_members).await;
        Some(found.iter().filter(|it| !it.unwrap_or(is_promised)).count())
    }

    /// The parts that a current job has of `digest`, and the manifest of this host's platform, which the job may lack.
    async fn parts_of_job(&self, digest: &str) -> Option<Vec<Vec<SoughtTask>>> {
        let mut found = self.topic.find(&parts_note(digest), Reach::Here).await;
        let note = found.of_pins.pop().or(found.of_job)?;
        let text = self.topic.whole(&note, MAX_PARTS_BYTES).await?;
        let mut digests = BTreeSet::new();
        for word in text.split(' ') {
            match word.split_once('=') {
                Some((platform, digest)) if is_own_platform(platform) => _ = digests.insert(digest),
                Some(_) => {}
                None => _ = digests.insert(word),
            }
        }
        digests.into_iter().map(|it| self.sought(it)).collect()
    }

    fn sought(&self, digest: &str) -> Option<Vec<SoughtTask>> {
        Some(
            tasks_at(&self.image.at(digest).url()?)?
                .map(|task| (task, None))
                .to_vec(),
        )
    }

    /// Records that the registry has named `digest` when it was `asked`. Returns any note for the keepers.
    pub(super) async fn saw(&self, digest: &str, asked: Instant) -> Option<(String, Note)> {
        let reading = Box::pin(async {
            let known = self.known(Reach::Keepers).await;
            let claims = known.counting(false);
            let meant = self.choose(&known, false, false).await.map(|it| it.version);
            (known, claims, meant)
        });
        let (name, text) = ClaimLocation::of(&self.topic, &self.name)
            .saw(digest, asked, reading)
            .await?;
        let mut note = Note::new(text);
        note.travels = true;
        Some((name, note))
    }
}

/// What the tag of `image` would mean to an engine, if its registry were down.
pub(crate) async fn would_mean(node: &Handle, image: &ImageName) -> Option<StaleResolution> {
    let tag = Tag::accepting(node, image, INDEX)?;
    let latest = tag.topic.find(&tag.name, Reach::Here).await.youngest?;
    if !latest.travels || ImageNote::of(&latest)?.content.is_none() {
        return None;
    }
    tag.meaning(Reach::Keepers).await
}

/// The claims of a job that has just listed these `parts`, the named manifest first.
pub(crate) async fn for_job(
    node: &Handle,
    image: &ImageName,
    parts: &[&ImagePart],
    platforms: &[String],
    is_unconfirmed: bool,
) -> Vec<JobNote> {
    let digests: Vec<_> = parts
        .iter()
        .filter(|it| it.length > 0)
        .map(|it| it.digest.to_string())
        .collect();
    let Some(digest) = digests.first() else {
        return Vec::new();
    };
    // Any other manifest also goes to the clients that take no index.
    let is_index = parts[1..].iter().any(|it| it.is_manifest);
    let accepted: &[&str] = if is_index { &[INDEX] } else { &[INDEX, "*/*"] };
    let mut notes = Vec::new();
    for media_type in accepted {
        if let Some(tag) = Tag::accepting(node, image, media_type) {
            let known = tag.known(Reach::Keepers).await;
            let claims = ClaimLocation::of(&tag.topic, &tag.name);
            let mut texts = Vec::new();
            if notes.is_empty() {
                texts.push((
                    parts_note(digest),
                    [&digests[..], platforms].concat().join(" "),
                ));
            }
            if is_unconfirmed {
                notes.extend(claims.for_unconfirmed_job(&known, digest).await);
            } else {
                texts.extend(claims.for_job(&known, digest));
            }
            notes.extend(tag.topic.for_job(texts).await.unwrap_or_default());
        }
    }
    notes
}
