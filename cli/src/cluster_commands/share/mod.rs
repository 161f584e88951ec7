//! `dfnode share`, `unshare` and `shares`.

mod archive;
mod file_offer;
mod image;
mod import;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use dfnode_base::ambient::random_bytes;
use dfnode_cluster::SecretKey;
use dfnode_cluster::jobs::JobState;
use dfnode_cluster::shares::{
    FindShare, ListShares, Publish, ShareVersion, ShareView, SharedPart, Unshare,
};
use dfnode_content::Selection;
use dfnode_content::share::Tree;
use dfnode_source::share::{DigestAddress, Key, Name};

use self::file_offer::{ShareUploader, unreadable};
pub(super) use self::image::warn_of_namesakes;
use super::format::{table_or, time};
use super::{owner_key, progress};
use crate::args::{ShareArgs, SteerArgs};
use crate::client::DaemonClient;
use crate::exit::{Exit, ExitError};
use crate::node_commands::view::size;
use crate::{get, print};

/// How long a share lasts unless its user says otherwise.
const TTL: Duration = Duration::from_hours(7 * 24);
const ENDED: &str = "the share has ended, or one with fewer replicas has replaced it";

pub(super) async fn share(args: &ShareArgs) -> Result<Exit, ExitError> {
    if let Some(name) = &args.image {
        return Box::pin(image::share(args, name)).await;
    }
    let found = std::fs::metadata(&args.path).with_context(|| args.path.display().to_string());
    let found = found.map_err(|error| ExitError::new(Exit::Usage, error))?;
    let is_folder = found.is_dir();
    let has_patterns = !args.include.is_empty() || !args.exclude.is_empty();
    if has_patterns && !is_folder {
        return Err(ExitError::usage("--include and --exclude need a folder"));
    }
    let steer = DaemonClient::of(&args.common).await?;
    steer.check_trust()?;
    let (previous, owner_key) = Box::pin(check_name(&steer, args)).await?;
    let previous = previous.filter(|it| it.address.is_folder == is_folder);
    let selection = Selection {
        include: args.include.clone(),
        exclude: args.exclude.clone(),
        excludes_like_tar: true,
        ..Selection::default()
    };
    let tree = is_folder.then(|| Tree::scan(&args.path, args.follow_links, &selection));
    let tree = tree.transpose().map_err(unreadable)?;
    check_patterns(&selection, &args.path)?;
    if args.name.is_some() && tree.as_ref().is_some_and(|it| it.paths().next().is_none()) {
        return Err(ExitError::usage(format!(
            "nothing was shared, because {} has no files and the name's watchers would lose theirs; check the path, and that its disk is mounted",
            args.path.display()
        )));
    }
    if let Some(tree) = &tree
        && let Some(key) = &args.owner_key
    {
        owner_key::check_unlinked(key, tree.paths().map(|it| args.path.join(it)))?;
    }
    let all_bytes = tree.as_ref().map_or_else(|| found.len(), Tree::bytes);
    let key = args.secret.then(|| Key(random_bytes()));
    let sharer = ShareUploader::new(&steer, args.name.clone(), key, all_bytes);
    let (address, mut parts, files) = if let Some(tree) = tree {
        let mut earlier = None;
        if let Some(previous) = previous.as_ref().filter(|it| it.is_reusable) {
            let data = steer.data_dir.folder();
            earlier = get::share::cached_list(data, previous.address).await;
        }
        sharer.offer_folder(args, tree, earlier.as_ref()).await?
    } else {
        (
            sharer
                .offer_file(&args.path, true, args.copy)
                .await?
                .address,
            Vec::new(),
            1,
        )
    };
    let base = previous.map(|it| it.address).filter(|it| *it != address);
    parts.insert(0, SharedPart { address, base });
    let publish = Publish {
        parts,
        name: args.name.clone(),
        label: args.label.clone(),
        owner_key,
        files,
        replicas: args.replicas,
        keep: args.keep,
        ttl: args.ttl.as_ref().map_or(TTL, |it| it.0),
    };
    let published = steer.call(publish).await?;
    let is_fragile = sharer.finish();
    let problem = published.problem.iter();
    print::warnings(
        problem.map(|it| format!("the share may be evicted here, because this host {it}")),
    );
    Box::pin(report(&steer, args, address, published.id, is_fragile)).await
}

/// Warns of the patterns that have matched nothing in `folder`. An exclusion that also looks mistyped is an error,
/// because a warning would come too late for the file that it means.
fn check_patterns(selection: &Selection, folder: &Path) -> Result<(), ExitError> {
    for pattern in selection.unmatched(&selection.exclude) {
        let text = pattern.as_str();
        let starts_outside = text
            .strip_prefix("./")
            .unwrap_or(text)
            .rsplit('/')
            .skip(1)
            .any(|part| matches!(part, "" | "." | ".." | "~") || folder.ends_with(part));
        if starts_outside || text.contains(['{', '}', ',', ' ']) {
            return Err(ExitError::usage(format!(
                "nothing was shared, because --exclude {text:?} matches no file; write the path from inside the folder, and alternatives as in '*.{{pt,bin}}'"
            )));
        }
    }
    print::warnings(selection.warnings());
    Ok(())
}

/// Fails unless the user may move the name. Returns its newest version, and the owner key.
async fn check_name(
    steer: &DaemonClient,
    args: &ShareArgs,
) -> Result<(Option<ShareVersion>, Option<SecretKey>), ExitError> {
    let Some(name) = args.name.clone() else {
        return Ok((None, None));
    };
    let (versions, key) = if let Some(path) = &args.owner_key {
        owner_key::check_outside(path, &args.path)?;
        if matches!(path.try_exists(), Ok(false)) {
            // Only a user who may set a new key gets a file.
            let any = SecretKey::from_bytes(random_bytes());
            let found = steer.call(FindShare::MoveWith(name, any)).await;
            let versions = found.map_err(|ExitError { exit, error }| {
                ExitError::new(
                    exit,
                    error.context(format!("{} does not exist", path.display())),
                )
            })?;
            (versions, Some(owner_key::create(path)?))
        } else {
            let key = owner_key::read(path)?;
            (
                steer.call(FindShare::MoveWith(name, key.clone())).await?,
                Some(key),
            )
        }
    } else {
        (steer.call(FindShare::Move(name)).await?, None)
    };
    Ok((versions.into_iter().next(), key))
}

/// Prints the address and who can read it, and waits for the replicas.
async fn report(
    steer: &DaemonClient,
    args: &ShareArgs,
    address: DigestAddress,
    id: u32,
    is_fragile: bool,
) -> Result<Exit, ExitError> {
    let told = Cell::new(0);
    let view = async || {
        let id = Some(id);
        let found = steer.call(ListShares { share: None, id }).await?.pop();
        if let Some(ShareView { notes, .. }) = &found {
            notes
                .iter()
                .skip(told.replace(notes.len()))
                .for_each(print::note);
        }
        found.ok_or_else(|| ExitError::new(Exit::NotFound, anyhow!(ENDED)))
    };
    let mut share = view().await?;
    if !steer.is_json {
        print::line(address)?;
        print::note(describe(&share, args));
        if !args.copy {
            print::note(
                "without --copy, this host can lose the share if you write into a file, or delete or replace one while the daemon is stopped",
            );
        }
    }
    if is_fragile && share.pin.wanted == 1 {
        print::warnings([
            "the node's user cannot open the files and the cache could not take a copy, so a restart of the node loses the share; add --replicas, or --copy, which says what room it lacks",
        ]);
    }
    if args.wait {
        let pin = async || Ok(view().await?.pin);
        share.pin = progress::follow(share.pin, pin, progress::ProgressStyle::of_people()).await?;
    }
    if steer.is_json {
        share.address = address.to_string();
        print::json(&share)?;
    }
    // The files of its job are the parts into which a folder is packed.
    share.pin.files = share.files;
    let summary = progress::summary(&share.pin);
    match share.pin.state {
        JobState::Ready if args.wait && !steer.is_json => print::note(summary),
        JobState::Ready | JobState::Running => {}
        _ if args.wait => return Err(anyhow!("it is shared, but its copies are {summary}").into()),
        JobState::Short | JobState::Lost | JobState::Failed | JobState::Cancelled => {
            print::warnings([format!("its copies are {summary}")]);
        }
    }
    Ok(Exit::Ok)
}

fn describe(share: &ShareView, args: &ShareArgs) -> String {
    let name = args
        .name
        .as_ref()
        .map(|it| format!(" as {}", it.url_with(args.label.as_ref())));
    let readers = if share.secret {
        "whoever knows the address, and root on any host of the cluster,"
    } else {
        "every user on every host of the cluster"
    };
    format!(
        "shared {}{} until {}; {readers} can read it",
        size(share.pin.bytes),
        name.unwrap_or_default(),
        time(share.expires_unix_ms)
    )
}

pub(super) async fn end(
    share: String,
    name: Option<Name>,
    key_file: Option<&Path>,
    common: &SteerArgs,
) -> Result<Exit, ExitError> {
    let owner_key = key_file.map(owner_key::read).transpose()?;
    let steer = DaemonClient::of(common).await?;
    if owner_key.is_some() {
        steer.check_trust()?;
    }
    steer
        .write(Unshare {
            share,
            name,
            owner_key,
        })
        .await
}

pub(super) async fn list(share: Option<String>, common: &SteerArgs) -> Result<Exit, ExitError> {
    let steer = DaemonClient::of(common).await?;
    steer
        .show(ListShares { share, id: None }, |it| table(it))
        .await
}

pub(super) fn table(shares: &[ShareView]) -> String {
    let mut names = BTreeSet::new();
    let rows = shares.iter().map(|share| {
        let label = share.label.as_ref().map_or_default(|it| format!("@{it}"));
        let is_newest = share.name.as_ref().is_some_and(|it| names.insert(it));
        let name = match (&share.image, &share.name) {
            (Some(image), _) if is_newest => image.split('@').take(1).collect(),
            (Some(image), _) => format!("{image} (earlier)"),
            (None, Some(name)) if is_newest => format!("{name}{label}"),
            (None, Some(name)) => format!("{name}{label} (earlier)"),
            (None, None) if share.secret => "(secret)".to_owned(),
            (None, None) => "-".to_owned(),
        };
        let pin = &share.pin;
        [
            name,
            share.files.to_string(),
            size(pin.bytes),
            format!("{}/{} {}", pin.ready, pin.wanted, pin.state),
            share.owner.clone(),
            time(share.expires_unix_ms),
            share.address.clone(),
        ]
    });
    let heading = [
        "NAME", "FILES", "SIZE", "HOSTS", "OWNER", "UNTIL", "ADDRESS",
    ];
    let error = |it: &ShareView| {
        Some(format!(
            "{}: {}\n",
            it.pin.names.first()?,
            it.pin.error.as_ref()?
        ))
    };
    table_or("nothing is shared", heading, rows)
        + &shares.iter().filter_map(error).collect::<String>()
}
