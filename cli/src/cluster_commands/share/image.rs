//! `dfnode share --image`.

use std::collections::BTreeMap;
use std::rc::Rc;

use anyhow::anyhow;
use dfnode_cluster::jobs::JobState;
use dfnode_cluster::shares::{
    CheckImage, FindShare, IMAGE_REPLICAS, ListShares, Publish, SharedPart,
};
use dfnode_content::image::{DOCKER_HUB, ImageName};
use dfnode_content::share::List;
use dfnode_source::share::{DigestAddress, Name, Target};
use dfnode_source::shared_image_names::IMAGE_REGISTRY;
use dfnode_view::counted;

use super::ENDED;
use super::archive::{Files, SpooledFile, bad};
use super::file_offer::{ShareUploader, part_of};
use super::import::Image;
use crate::args::ShareArgs;
use crate::client::DaemonClient;
use crate::cluster_commands::format::time;
use crate::cluster_commands::progress;
use crate::exit::{Exit, ExitError};
use crate::node_commands::view::size;
use crate::print;

/// `name` is that of the image's share.
pub(super) async fn share(args: &ShareArgs, name: &Name) -> Result<Exit, ExitError> {
    let steer = DaemonClient::of(&args.common).await?;
    steer.check_trust()?;
    let asked = args.ttl.as_ref().map(|it| it.0);
    let question = CheckImage {
        name: name.clone(),
        ttl: asked,
    };
    let ttl = steer.call(question).await?;
    steer.call(FindShare::Move(name.clone())).await?;
    let (repository, tag) = name.image().unwrap_or_default();
    let image = Image::read(Files::open(&args.path)?, &format!("{repository}:{tag}"))?;
    let files = image.files()?;
    let publish = Publish {
        files: files.len(),
        parts: Box::pin(offer(&steer, args, &files)).await?,
        name: Some(name.clone()),
        label: image.digest().trim_start_matches("sha256:").parse().ok(),
        owner_key: None,
        replicas: args.replicas,
        keep: None,
        ttl,
    };
    let (platforms, missing) = (join(&image.platforms), join(&image.missing));
    drop((files, image));
    let id = steer.call(publish).await?.id;
    if !missing.is_empty() {
        print::warnings([format!(
            "the archive lacks {missing}, so the shared image has another digest than the original"
        )]);
    }
    Box::pin(report(&steer, args, id, &platforms)).await
}

/// Warns if the name of an image at Docker Hub is also that of a shared image, whose registry the user may have left out.
pub(crate) async fn warn_of_namesakes(steer: &DaemonClient, names: &[impl AsRef<str>]) {
    for name in names.iter().map(AsRef::as_ref) {
        let parse = |text: &str| text.parse::<ImageName>().ok();
        let at_hub = parse(name).filter(|it| it.registry() == DOCKER_HUB);
        let share = parse(&format!("{IMAGE_REGISTRY}/{name}")).and_then(|it| it.share());
        if let (Some(at_hub), Some(Ok(Target::Name(share)))) = (at_hub, share)
            && let Ok(versions) = steer.call(FindShare::Known(share)).await
            && !versions.is_empty()
        {
            print::warnings([format!(
                "{name} means {at_hub}; write {IMAGE_REGISTRY}/{name} for the shared image"
            )]);
        }
    }
}

fn join<'a>(platforms: impl IntoIterator<Item = &'a String>) -> String {
    let all: Vec<_> = platforms.into_iter().map(String::as_str).collect();
    all.join(", ")
}

/// Has the cache copy each file as a part of its own, which all images with that layer then have in common. Returns the
/// folder's list and its parts.
async fn offer(
    steer: &DaemonClient,
    args: &ShareArgs,
    files: &BTreeMap<String, Rc<SpooledFile>>,
) -> Result<Vec<SharedPart>, ExitError> {
    let bytes = files.values().map(|it| it.length).sum();
    // Without a name, no earlier version makes room.
    let sharer = ShareUploader::new(steer, None, None, bytes);
    sharer.will_copy(bytes);
    let mut parts = BTreeMap::new();
    for (path, blob) in files {
        let offered = sharer
            .offer_followed(blob.open()?, true, &args.path)
            .await?;
        parts.insert(path.clone(), part_of(&offered));
    }
    let list = List::of_whole_files(&parts).map_err(bad)?;
    let file = SpooledFile::of(&list.encode()[..])?.open()?;
    let address = DigestAddress {
        is_folder: true,
        ..sharer.offer(&file, true, &args.path).await?.address
    };
    let parts = list.parts.iter().map(|it| address.part(it.digest));
    let all = std::iter::once(address).chain(parts);
    let base = None;
    Ok(all.map(|address| SharedPart { address, base }).collect())
}

/// Says who can pull the image, waits for its replicas, and prints its name.
async fn report(
    steer: &DaemonClient,
    args: &ShareArgs,
    id: u32,
    platforms: &str,
) -> Result<Exit, ExitError> {
    let view = async || {
        let id = Some(id);
        let found = steer.call(ListShares { share: None, id }).await?.pop();
        found.ok_or_else(|| ExitError::new(Exit::NotFound, anyhow!(ENDED)))
    };
    let mut share = view().await?;
    if !steer.is_json {
        print::note(format!(
            "shared {} for {platforms} until {}; every user on every host of the cluster can read it",
            size(share.pin.bytes),
            time(share.expires_unix_ms)
        ));
    }
    let pin = async || Ok(view().await?.pin);
    share.pin = progress::follow(share.pin, pin, progress::ProgressStyle::of_people()).await?;
    share.pin.files = share.files;
    let summary = progress::summary(&share.pin);
    if share.pin.state != JobState::Ready {
        let what = anyhow!("it is shared, but its copies are {summary}; keep your own copy");
        return Err(what.into());
    }
    if share.pin.ready <= args.replicas.unwrap_or(IMAGE_REPLICAS) {
        print::warnings([format!(
            "the image is on only {}; further hosts take copies when they join",
            counted(share.pin.ready as u64, "host")
        )]);
    }
    if steer.is_json {
        return print::json(&share);
    }
    print::note(summary);
    print::line(share.image.unwrap_or_default())
}
