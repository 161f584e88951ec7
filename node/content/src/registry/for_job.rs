//! Picks the notes that a job carries for an image: those that its reads have caused, as far as members may read them.

use dfnode_http::origin::Origin;
use dfnode_node::hooks::JobNote;
use dfnode_node::notes::{Note, Reach};
use hyper::Request;
use hyper::header::ACCEPT;
use tokio::time::timeout;

use super::images::{Place, REGISTRY_NOTE, Record, for_all_note};
use super::{ContentPath, Registries};
use crate::upstream::ANSWER_LIMIT;

const INDEX: &str = "application/vnd.oci.image.index.v1+json";

/// The name of the note of `path`, for a client that accepts this type.
fn name_of(path: &str, accepted: &str) -> Option<String> {
    let request = Request::get(path).header(ACCEPT, accepted).body(()).ok()?;
    Some(Place::of(&request, ContentPath::of(path)?)?.name)
}

/// `image` is the path of the image, and `parts` are those of its digests, the named one first. `registries` must have
/// served only this image.
pub(crate) async fn notes(
    registries: &Registries,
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
    let mut names: Vec<_> = paths.filter_map(|path| name_of(path, INDEX)).collect();
    let for_all: Vec<_> = names.iter().map(|name| for_all_note(name)).collect();
    names.extend(for_all.into_iter().chain([REGISTRY_NOTE.to_owned()]));
    let found = client.node.find_notes(&topic, &names, Reach::Here).await;
    let mut notes: Vec<_> = found
        .into_iter()
        .map(|it| it.own.filter(|note| note.travels))
        .collect();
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
    let mut record = Record::of(tag)?;
    let content = record.content.and(Record::of(manifest)?.content)?;
    let name = name_of(path, &content.media_type);
    record.content = Some(content);
    tag.text = record.to_note().text;
    name
}
