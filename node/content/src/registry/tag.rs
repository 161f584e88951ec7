//! Gives the [rule](crate::catalogue::rule) the images that a tag has had, and records further ones.

use dfnode_api::stand_in::Meaning;
use dfnode_node::hooks::JobNote;
use dfnode_node::notes::{Note, Reach};
use dfnode_node::{Handle, OutagePulls};
use tokio::time::Instant;

use super::images::{INDEX, Record, note_name};
use crate::catalogue::Catalogue;
use crate::catalogue::notes::claims::{Claims, Known, words};
use crate::catalogue::notes::topic::{Closure, Topic};
use crate::catalogue::rule::{Choice, Claim};
use crate::image::ImageName;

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

    async fn known(&self, reach: Reach) -> Known {
        let claims = Claims::of(&self.topic, &self.name);
        let (mut known, found) = tokio::join!(
            claims.read(Closure::default(), reach),
            self.topic.find(&self.name, reach)
        );
        for (word, note) in words(&found) {
            if note.travels
                && let Some(content) = Record::of(note).and_then(|it| it.content)
            {
                known.add_plain(word, note, content.digest);
            }
        }
        known
    }

    /// What the tag means to an engine, which wants all layers of its platform.
    pub(super) async fn meaning(&self, reach: Reach) -> Option<Meaning> {
        let with_members = self.node.settings().outage_pulls() == OutagePulls::All;
        let known = self
            .known(if with_members { reach } else { Reach::Here })
            .await;
        self.choose(&known.counting(with_members), true).await
    }

    async fn choose(&self, claims: &[Claim], asks_members: bool) -> Option<Meaning> {
        let mut choice = Choice::among(claims);
        let has_pin = claims.iter().any(|it| it.is_pinned);
        while let Some(claim) = choice.open() {
            let lacking = self.lacking(claim, has_pin, asks_members).await;
            choice.tell(lacking);
        }
        choice.meaning(self.image.to_string())
    }

    async fn lacking(&self, claim: &Claim, has_pin: bool, asks_members: bool) -> Option<usize> {
        let (parts, is_listed) = Catalogue::of(self.node)
            .parts_of(self.image.at(&claim.version))
            .await?;
        // Of an image that only other hosts have read, this host knows only the manifest. That does not outweigh a pin.
        if !is_listed && has_pin && !claim.is_pinned {
            return None;
        }
        let found = self.topic.find_files(&parts, asks_members).await;
        Some(
            found
                .iter()
                .filter(|it| !it.unwrap_or(claim.is_pinned || !is_listed))
                .count(),
        )
    }

    /// Records that the registry has named `digest` when it was `asked`. Returns any note for the keepers.
    pub(super) async fn saw(&self, digest: &str, asked: Instant) -> Option<(String, Note)> {
        let reading = Box::pin(async {
            let known = self.known(Reach::Keepers).await;
            let claims = known.counting(false);
            let meant = self.choose(&claims, false).await.map(|it| it.version);
            (known, claims, meant)
        });
        let (name, text) = Claims::of(&self.topic, &self.name)
            .saw(digest, asked, reading)
            .await?;
        let mut note = Note::new(text);
        note.travels = true;
        Some((name, note))
    }
}

/// What the tag of `image` would mean to an engine, if its registry were down.
pub(crate) async fn would_mean(node: &Handle, image: &ImageName) -> Option<Meaning> {
    let tag = Tag::accepting(node, image, INDEX)?;
    let note = tag.topic.find(&tag.name, Reach::Here).await.youngest?;
    if !note.travels || Record::of(&note)?.content.is_none() {
        return None;
    }
    tag.meaning(Reach::Keepers).await
}

/// The claims of a job that has just found `digest`. Unless that `is_index`, clients that take no index get it too.
pub(crate) async fn for_job(
    node: &Handle,
    image: &ImageName,
    digest: &str,
    is_index: bool,
) -> Vec<JobNote> {
    let accepted: &[&str] = if is_index { &[INDEX] } else { &[INDEX, "*/*"] };
    let mut notes = Vec::new();
    for media_type in accepted {
        if let Some(tag) = Tag::accepting(node, image, media_type) {
            let known = tag.known(Reach::Keepers).await;
            let texts = Claims::of(&tag.topic, &tag.name).for_job(&known, digest);
            notes.extend(tag.topic.for_job(texts).await.unwrap_or_default());
        }
    }
    notes
}
