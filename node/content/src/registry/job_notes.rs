//! Picks the notes that a job carries for an image: those that its reads have caused, as far as members may read them.

use dfnode_http::origin::Origin;
use dfnode_node::internal_api::JobNote;
use dfnode_node::notes::{Note, Reach};
use tokio::time::timeout;
use tracing::warn;

use super::RegistrySession;
use super::image_notes::{INDEX, ImageNote, REGISTRY_NOTE, for_all_note, note_name};
use crate::catalogue::notes::version_claims::HAS_CLAIM;
use crate::upstream::ANSWER_LIMIT;

/// Waits for the notes of the reads so far. Returns whether they keep the `image` at this path from being served.
pub(crate) async fn is_private(
    registries: &RegistrySession,
    origin: &Origin,
    image: &str,
) -> Option<bool> {
    let client = &registries.client;
    client.tasks.close();
    client.tasks.wait().await;
    let names = [note_name(image, INDEX)?];
    let note = client
        .node
        .find_notes(&origin.url("/")?, &names, Reach::Here)
        .await
        .pop()?
        .own?;
    Some(!note.travels || ImageNote::of(&note)?.content.is_none())
}

/// `image` is the path of the image, and `parts` are those of its digests, the named one first. `registries` must have
/// served only this image.
pub(crate) async fn notes(
    registries: &RegistrySession,
    origin: &Origin,
    image: &str,
    parts: &[String],
) -> Vec<JobNote> {
    let (client, Some(topic)) = (&registries.client, origin.url("/")) else {
        return Vec::new();
    };
    client.tasks.close();
    let _ = timeout(ANSWER_LIMIT, client.tasks.wait()).await;
    let paths = [image].into_iter().chain(parts.iter().map(String::as_str));
    let mut names: Vec<_> = paths.filter_map(|path| note_name(path, INDEX)).collect();
    let for_all: Vec<_> = names.iter().map(|name| for_all_note(name)).collect();
    names.extend(for_all.into_iter().chain([REGISTRY_NOTE.to_owned()]));
    let found = client.node.find_notes(&topic, &names, Reach::Here).await;
    let mut notes: Vec<_> = found
        .into_iter()
        .map(|it| it.own.filter(|note| note.travels))
        .collect();
    let is_served = |note: &Option<Note>| {
        note.as_ref()
            .and_then(|it| ImageNote::of(it)?.content)
            .is_some()
    };
    let lacking = notes
        .iter()
        .skip(1)
        .take(parts.len())
        .position(|it| !is_served(it));
    // The command itself warns of a private manifest.
    if let Some(at @ 1..) = lacking {
        warn!(registry = %origin.authority, path = parts[at], "a job's image will not work during an outage, because its registry has not given this part without a login; if it is public, start the job again");
    }
    if let [Some(tag), Some(manifest), ..] = &mut notes[..]
        && let Some(name) = fix_tag(tag, manifest, image).filter(|name| *name != names[0])
    {
        let tag = tag.clone();
        names.push(name);
        notes.push(Some(tag));
    }
    let notes = names
        .into_iter()
        .zip(notes)
        .filter_map(|(name, note)| Some((name, note?)))
        .collect();
    client.node.hooks().for_job(&topic, notes).await
}

/// Points a tag's note to the job's manifest, because a pull may have moved it meanwhile. Returns its name for the clients
/// that accept only the type of that manifest.
fn fix_tag(tag: &mut Note, manifest: &Note, path: &str) -> Option<String> {
    let mut record = ImageNote::of(tag)?;
    let content = record.content.and(ImageNote::of(manifest)?.content)?;
    let name = note_name(path, &content.media_type);
    record.content = Some(content);
    tag.text = record.to_note().text;
    tag.text.push(HAS_CLAIM);
    name
}
