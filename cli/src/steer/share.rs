//! `dfnode share`, `unshare` and `shares`.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;

use anyhow::{Context as _, anyhow};
use dfnode_base::ambient::{random_bytes, seed};
use dfnode_base::descriptor::is_on_fuse;
use dfnode_cluster::SecretKey;
use dfnode_cluster::jobs::JobState;
use dfnode_cluster::shares::{
    Batch, FindShare, ListShares, OfferFile, OfferedFile, Publish, ShareVersion, ShareView,
    SharedPart, Unshare,
};
use dfnode_content::Selection;
use dfnode_content::share::{List, Part, Source, Tree, open_file};
use dfnode_node::control::Client;
use dfnode_source::share::{Address, Key, Name};
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::format::{table_or, time};
use super::hashing::Meter;
use super::{owner_key, progress};
use crate::args::{ShareArgs, SteerArgs};
use crate::client::{Steer, refusal};
use crate::exit::{Exit, Failure};
use crate::list::view::size;
use crate::{get, print};

/// How many large files the node hashes at once.
const FILES_AT_ONCE: usize = 4;

/// Hands one share's files to the node.
struct Sharer<'a> {
    steer: &'a Steer,
    args: &'a ShareArgs,
    key: Option<Key>,
    batch_id: u64,
    /// The length of all files.
    all_bytes: u64,
    meter: Meter,
    /// The length of the folder's large files, if the cache copies them.
    copied_bytes: Cell<u64>,
    /// Whether a restart of the node would lose a file.
    is_fragile: Cell<bool>,
}

pub(super) async fn share(args: &ShareArgs) -> Result<Exit, Failure> {
    let found = std::fs::metadata(&args.path).with_context(|| args.path.display().to_string());
    let found = found.map_err(|error| Failure::new(Exit::Usage, error))?;
    let is_folder = found.is_dir();
    let has_patterns = !args.include.is_empty() || !args.exclude.is_empty();
    if has_patterns && !is_folder {
        return Err(Failure::usage("--include and --exclude need a folder"));
    }
    let steer = Steer::of(&args.common).await?;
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
        return Err(Failure::usage(format!(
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
    let sharer = Sharer {
        steer: &steer,
        args,
        key: args.secret.then(|| Key(random_bytes())),
        batch_id: seed(),
        all_bytes,
        meter: Meter::start(all_bytes),
        copied_bytes: Cell::new(0),
        is_fragile: Cell::new(false),
    };
    let (address, mut parts, files) = if let Some(tree) = tree {
        let mut earlier = None;
        if let Some(previous) = previous.as_ref().filter(|it| it.is_reusable) {
            let data = steer.data_dir.folder();
            earlier = get::share::cached_list(data, previous.address).await;
        }
        sharer.offer_folder(tree, earlier.as_ref()).await?
    } else {
        (
            sharer.offer_file(&args.path, true).await?.address,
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
        ttl: args.ttl.0,
    };
    let published = steer.call(publish).await?;
    let is_fragile = sharer.is_fragile.get();
    drop(sharer);
    let problem = published.problem.iter();
    print::warnings(
        problem.map(|it| format!("the share may be evicted here, because this host {it}")),
    );
    Box::pin(report(&steer, args, address, published.id, is_fragile)).await
}

/// Warns of the patterns that have matched nothing in `folder`. An exclusion that also looks mistyped is an error,
/// because a warning would come too late for the file that it means.
fn check_patterns(selection: &Selection, folder: &Path) -> Result<(), Failure> {
    for pattern in selection.unmatched(&selection.exclude) {
        let text = pattern.as_str();
        let starts_outside = text
            .strip_prefix("./")
            .unwrap_or(text)
            .rsplit('/')
            .skip(1)
            .any(|part| matches!(part, "" | "." | ".." | "~") || folder.ends_with(part));
        if starts_outside || text.contains(['{', '}', ',', ' ']) {
            return Err(Failure::usage(format!(
                "nothing was shared, because --exclude {text:?} matches no file; write the path from inside the folder, and alternatives as in '*.{{pt,bin}}'"
            )));
        }
    }
    print::warnings(selection.warnings());
    Ok(())
}

/// Fails unless the user may move the name. Returns its newest version, and the owner key.
async fn check_name(
    steer: &Steer,
    args: &ShareArgs,
) -> Result<(Option<ShareVersion>, Option<SecretKey>), Failure> {
    let Some(name) = args.name.clone() else {
        return Ok((None, None));
    };
    let (versions, key) = if let Some(path) = &args.owner_key {
        owner_key::check_outside(path, &args.path)?;
        if matches!(path.try_exists(), Ok(false)) {
            // Only a user who may set a new key gets a file.
            let any = SecretKey::from_bytes(random_bytes());
            let found = steer.call(FindShare::MoveWith(name, any)).await;
            let versions = found.map_err(|Failure { exit, error }| {
                Failure::new(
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
    steer: &Steer,
    args: &ShareArgs,
    address: Address,
    id: u32,
    is_fragile: bool,
) -> Result<Exit, Failure> {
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
        let ended = "the share has ended, or one with fewer replicas has replaced it";
        found.ok_or_else(|| Failure::new(Exit::NotFound, anyhow!(ended)))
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
        share.pin = progress::follow(share.pin, pin, progress::Lines::of_people()).await?;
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

impl Sharer<'_> {
    /// Returns the folder's address, its parts and the number of its files.
    async fn offer_folder(
        &self,
        mut tree: Tree,
        earlier: Option<&List>,
    ) -> Result<(Address, Vec<SharedPart>, usize), Failure> {
        let (root, follows) = (&self.args.path, self.args.follow_links);
        let groups = tree.divide(earlier).map_err(unreadable)?;
        let paths = groups.iter().filter_map(|group| match &group.source {
            Source::File(path) => Some(path),
            Source::Pack | Source::Kept(_) => None,
        });
        if self.args.copy {
            let found = paths.clone().filter_map(|path| path.metadata().ok());
            self.copied_bytes.set(found.map(|it| it.len()).sum());
        }
        let offers = stream::iter(paths).map(|path| self.offer_file(path, follows));
        let large: Vec<_> = offers.buffered(FILES_AT_ONCE).try_collect().await?;
        let mut large = large.into_iter();
        for group in &groups {
            let part = match group.source {
                Source::Kept(part) => {
                    self.meter.finish(tree.bytes_of(group));
                    part
                }
                Source::File(_) => part_of(&large.next().context("a file was not offered")?),
                Source::Pack => {
                    let pack =
                        temporary(|pack| tree.pack(group, &self.meter.follow(pack.try_clone()?)))?;
                    self.meter.finish(tree.bytes_of(group));
                    part_of(&self.offer(&pack, true, root).await?)
                }
            };
            tree.assign(group, part);
        }
        let (list, bytes) = tree.finish().map_err(unreadable)?;
        let file = temporary(|mut file| file.write_all(&bytes))?;
        let address = Address {
            is_folder: true,
            ..self.offer(&file, true, root).await?.address
        };
        let mut bases = earlier
            .map(|it| list.bases(it))
            .unwrap_or_default()
            .into_iter();
        let part = |part: &Part| SharedPart {
            address: address.part(part.digest),
            base: bases.next().flatten().map(|digest| address.part(digest)),
        };
        Ok((
            address,
            list.parts.iter().map(part).collect(),
            list.files.len(),
        ))
    }

    async fn offer_file(&self, path: &Path, follows_link: bool) -> Result<OfferedFile, Failure> {
        let file = open_file(path, follows_link).map_err(unreadable)?;
        let file = self.meter.follow(file);
        // The node reads no file whose server a user may stall.
        let offered = if is_on_fuse(&file)? {
            let copy = temporary(|mut copy| io::copy(&mut &*file, &mut copy).map(drop))?;
            self.offer(&copy, true, path).await?
        } else {
            self.offer(&file, self.args.copy, path).await?
        };
        drop(file);
        self.meter.finish(offered.length);
        Ok(offered)
    }

    async fn offer(&self, file: &File, copy: bool, path: &Path) -> Result<OfferedFile, Failure> {
        let mut request = OfferFile {
            key: self.key,
            copy,
            batch: Some(Batch {
                id: self.batch_id,
                name: self.args.name.clone(),
                bytes: self.copied_bytes.get(),
                all_bytes: self.all_bytes,
            }),
            file: None,
        };
        let mut client = Client::connect(&self.steer.data_dir.socket()).await?;
        let mut offered = client.call_with(&request, Some(file)).await?;
        // A node of release 0.3.0 or earlier takes no batch.
        if offered
            .as_ref()
            .is_err_and(|it| it.message.contains("unknown field"))
        {
            request.batch = None;
            client = Client::connect(&self.steer.data_dir.socket()).await?;
            offered = client.call_with(&request, Some(file)).await?;
        }
        for note in offered.iter().flat_map(|it| &it.notes) {
            self.meter.note(note);
        }
        self.is_fragile
            .update(|it| it || offered.as_ref().is_ok_and(|it| !it.is_lasting));
        offered.map_err(|error| {
            let Failure { exit, error } = refusal(error);
            Failure::new(
                exit,
                error.context(format!("cannot share {}", path.display())),
            )
        })
    }
}

const fn part_of(offered: &OfferedFile) -> Part {
    Part {
        digest: offered.address.digest,
        length: offered.length,
    }
}

/// A nameless file with what `write` has written.
fn temporary(write: impl FnOnce(&File) -> io::Result<()>) -> Result<File, Failure> {
    let advice = "cannot write a temporary file; name a folder with room in TMPDIR";
    let file = tempfile::tempfile().context(advice)?;
    match write(&file) {
        Ok(()) => Ok(file),
        Err(error) if dfnode_node::disk::is_full(error.kind()) => {
            Err(Failure::new(Exit::NoSpace, anyhow!(error).context(advice)))
        }
        Err(error) => Err(unreadable(error)),
    }
}

fn unreadable(error: io::Error) -> Failure {
    Failure::new(Exit::Usage, error)
}

pub(super) async fn end(
    share: String,
    name: Option<Name>,
    key_file: Option<&Path>,
    common: &SteerArgs,
) -> Result<Exit, Failure> {
    let owner_key = key_file.map(owner_key::read).transpose()?;
    let steer = Steer::of(common).await?;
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

pub(super) async fn list(share: Option<String>, common: &SteerArgs) -> Result<Exit, Failure> {
    let steer = Steer::of(common).await?;
    steer
        .show(ListShares { share, id: None }, |it| table(it))
        .await
}

pub(super) fn table(shares: &[ShareView]) -> String {
    let mut names = BTreeSet::new();
    let rows = shares.iter().map(|share| {
        let label = share
            .label
            .as_ref()
            .map(|it| format!("@{it}"))
            .unwrap_or_default();
        let name = match &share.name {
            Some(name) if names.insert(name) => format!("{name}{label}"),
            Some(name) => format!("{name}{label} (earlier)"),
            None if share.secret => "(secret)".to_owned(),
            None => "-".to_owned(),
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
