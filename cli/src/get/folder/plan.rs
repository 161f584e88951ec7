//! Turns folders and lists of URLs into the files to download.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::anyhow;
use dfnode_content::hub_cache::Snapshot;
use dfnode_content::safe_output_path::Destination;
use dfnode_content::{
    File, PagedListing, ResolvedFiles, Selection, Target, download_stamp, moved, resolve,
};
use dfnode_node::get::Fetch;
use dfnode_node::ops::{Entry, StaleResolution};
use dfnode_source::hubs::HubPath;
use dfnode_source::{Redacted, file_name_encoding, is_web};
use dfnode_tracker::{Selector, TaskId};
use url::Url;

use super::listing::FolderLister;
use super::paging::RemainingPages;
use super::{hub_cache_index, listing_comparison};
use crate::args::{GetArgs, GetOptions};
use crate::exit::{Exit, ExitError};
use crate::get::context::CommandContext;
use crate::get::output::default_name;
use crate::get::output::up_to_date::PlannedOutputs;
use crate::get::request;

/// A file to download.
#[derive(Debug)]
pub(in crate::get) struct Item {
    /// The index of the request whose options and credentials apply.
    pub(in crate::get) base: usize,
    pub(in crate::get) entry: Entry,
    /// Whether a hub has listed the digest, which the content must have.
    pub(in crate::get) is_pinned: bool,
    /// As in [`Destination`].
    pub(in crate::get) chosen: usize,
    pub(in crate::get) listed: usize,
    /// The paths that get this content in the hub's cache.
    pub(in crate::get) links: Vec<String>,
}

/// All that a command downloads.
#[derive(Debug, Default)]
pub(in crate::get) struct Plan {
    /// The request for each URL that was given, and its snapshot in the hub's cache.
    pub(in crate::get) bases: Vec<(Fetch, Option<Snapshot>)>,
    pub(in crate::get) items: BTreeMap<PathBuf, Item>,
    /// What cannot be downloaded, after the index of its base.
    pub(in crate::get) missing: Vec<(usize, PathBuf, ExitError)>,
    /// The indexes of the bases whose listing the source has not confirmed.
    pub(in crate::get) unconfirmed: Vec<usize>,
    /// What those bases mean, if the node has told.
    meanings: BTreeMap<usize, StaleResolution>,
    /// The output and the URL of each folder that its source has just listed completely.
    pub(in crate::get) listed_folders: Vec<(PathBuf, Url)>,
    /// The request with which each folder or model was listed, after the index of its base.
    pub(in crate::get) listed: Vec<(usize, Fetch)>,
    /// The folder that messages name to the user.
    pub(in crate::get) folder: PathBuf,
    /// Where the items really lie. It is filled when a link in the output is met.
    pub(in crate::get) places: OnceLock<PlannedOutputs>,
    /// Whether these are only some files of a long listing.
    pub(in crate::get) is_round: bool,
}

/// Whether `url` is downloaded as a folder.
pub(in crate::get) fn is_folder(args: &GetArgs, url: &Url) -> bool {
    args.folder.recursive || Target::of_url(url, false).is_folder()
}

/// Lists the folders among `urls`. If it `may_stream`, the plan of one folder in a store is only that of its first round.
pub(in crate::get) async fn make<'a>(
    shared: &CommandContext,
    args: &GetArgs,
    options: &GetOptions,
    urls: &[Url],
    selection: &'a Selection,
    may_stream: bool,
) -> Result<(Plan, Option<RemainingPages<'a>>), ExitError> {
    let mut rest = None;
    let mut plan = Plan {
        folder: args.output.clone().unwrap_or_else(|| ".".into()),
        ..Plan::default()
    };
    let (template, is_alone) = (request::template(args, options)?, urls.len() == 1);
    if !is_alone || args.folder.input.is_some() {
        check_is_no_file(&plan.folder)?;
    }
    for url in urls {
        let mut base = request::for_url(&template, &args.netrc, url)?;
        let output = args.output.clone().unwrap_or_default();
        let folder = if is_alone && args.output.is_some() {
            Destination::new(output.clone(), 0)
        } else {
            Destination::new(output.join(default_name::of_folder(url)), 1)
        };
        let added = if args.folder.hub_cache {
            let added = plan.add_snapshot(shared, args, &base, selection).await;
            added.map(Some)
        } else if is_folder(args, url) {
            let path = url.path().strip_suffix('/').unwrap_or_else(|| url.path());
            base.url.set_path(&format!("{path}/"));
            if is_alone {
                plan.folder.clone_from(&folder.path);
            }
            let mut rounds = PagedListing::of(&base, selection).filter(|_| is_alone && may_stream);
            let added = plan
                .add_folder(shared, &base, selection, rounds.as_mut(), &folder)
                .await;
            rest = rounds.and_then(|it| RemainingPages::after(it, selection, folder.clone()));
            plan.is_round = rest.is_some();
            added.map(|()| None)
        } else {
            let name = default_name::of(url);
            let entry = Entry::new(&name.to_string_lossy(), base.url.clone());
            let (path, chosen) = match args.folder.input {
                None if is_alone && args.output.is_some() && !output.is_dir() => (output, 0),
                // Alone, `-` would be stdout.
                _ if name == Path::new("-") => (plan.folder.join(name), 1),
                _ => (output.join(name), 1),
            };
            if selection.takes(&entry.path, url) {
                if chosen > 0 {
                    default_name::tell_if_cut(url);
                }
                plan.add(Destination::new(path, chosen), entry)?;
            }
            Ok(None)
        };
        let snapshot = match added {
            Ok(snapshot) => snapshot,
            Err(failure) if is_alone || failure.exit == Exit::Usage => return Err(failure),
            Err(failure) => {
                plan.miss(folder.path, failure);
                None
            }
        };
        plan.bases.push((base, snapshot));
    }
    if plan.items.is_empty() && plan.missing.is_empty() {
        let mut patterns = selection.include.iter().map(glob::Pattern::as_str);
        let list = patterns.find(|it| it.contains(',') && !it.contains('{'));
        let advice = list.map_or_else(
            || "check the URL and the filters".to_owned(),
            |list| format!("for several patterns, write --include '{{{list}}}'"),
        );
        return Err(anyhow!("found no matching file; {advice}").into());
    }
    if rest.is_none() {
        crate::print::warnings(selection.warnings());
    }
    Ok((plan, rest))
}

fn check_is_no_file(folder: &Path) -> Result<(), ExitError> {
    if folder.exists() && !folder.is_dir() {
        let folder = folder.display();
        return Err(ExitError::usage(format!(
            "{folder} is a file; name a folder with -o"
        )));
    }
    Ok(())
}

fn no_file(exit: Exit) -> ExitError {
    let what = anyhow!("found no file there; check the URL, and leave out -r if it names a file");
    ExitError::new(exit, what)
}

/// Names the request's file, whatever its signature or a hub's revision.
pub(in crate::get) fn lasting_name(request: &Fetch, is_pinned: bool) -> TaskId {
    let mut url = request.url.clone();
    if is_pinned {
        url.set_query(None);
    }
    TaskId::of_url(&Selector {
        url: &url,
        filter: &request.filter,
        tag: "",
        headers: &[],
        credential: None,
    })
}

impl Plan {
    /// Each path that gets an entry's content. In a hub's cache, those are the blob and the snapshot's files.
    pub(in crate::get) fn paths(&self) -> impl Iterator<Item = (PathBuf, &Entry)> {
        self.items.iter().flat_map(|(path, item)| {
            let snapshot = self.bases[item.base].1.as_ref();
            let links = item.links.iter();
            let links = links.filter_map(move |it| Some(snapshot?.folder().join(it)));
            links.chain([path.clone()]).map(move |it| (it, &item.entry))
        })
    }

    /// Whether the cluster has answered for the item's store, with a listing that names each file's version.
    pub(in crate::get) fn is_bound(&self, item: &Item) -> bool {
        self.meanings
            .get(&item.base)
            .is_some_and(|it| it.binds_files)
    }

    /// The request for an item. If the cluster has answered for a store, it is for the version that was listed.
    pub(in crate::get) fn bound(&self, item: &Item, request: Fetch) -> Fetch {
        match item.entry.version() {
            Some(version) if self.is_bound(item) && item.entry.length != Some(0) => {
                request.at_version(version)
            }
            Some(_) | None => request,
        }
    }

    /// Lists the round that follows this one.
    pub(in crate::get) async fn following(
        &self,
        shared: &CommandContext,
        rounds: &mut PagedListing<'_>,
        selection: &Selection,
        folder: &Destination,
    ) -> Result<Self, ExitError> {
        let mut plan = Self {
            folder: self.folder.clone(),
            is_round: true,
            ..Self::default()
        };
        let base = self.bases[0].0.clone();
        plan.add_folder(shared, &base, selection, Some(rounds), folder)
            .await?;
        plan.bases.push((base, None));
        Ok(plan)
    }

    /// Fails if a file would be replaced with a version that may be older.
    pub(in crate::get) async fn check_going_back(&self) -> Result<(), ExitError> {
        for (path, item) in &self.items {
            let Some(meaning) = self
                .meanings
                .get(&item.base)
                .filter(|it| it.may_be_outdated)
            else {
                continue;
            };
            let (base, snapshot) = &self.bases[item.base];
            if let Some(snapshot) = snapshot {
                match snapshot.differing_ref() {
                    Some(path) => return Err(listing_comparison::not_overwritten(&path, meaning)),
                    None => continue,
                }
            }
            let entry = &item.entry;
            let name = lasting_name(&moved(base, entry.url.clone()), item.is_pinned);
            let differs = match entry.version() {
                Some(version) if download_stamp::has(path, name, version) => false,
                _ if item.is_pinned => listing_comparison::differs(path, entry).await,
                Some(_) if entry.length != Some(0) => path.is_file(),
                Some(_) | None => path
                    .metadata()
                    .is_ok_and(|found| entry.length.is_some_and(|it| it != found.len())),
            };
            if differs {
                return Err(listing_comparison::not_overwritten(path, meaning));
            }
        }
        Ok(())
    }
}

/// These methods add the files of one base, before that base is pushed to the plan.
impl Plan {
    fn miss(&mut self, path: PathBuf, failure: ExitError) {
        self.missing.push((self.bases.len(), path, failure));
    }

    async fn add_folder(
        &mut self,
        shared: &CommandContext,
        base: &Fetch,
        selection: &Selection,
        rounds: Option<&mut PagedListing<'_>>,
        folder: &Destination,
    ) -> Result<(), ExitError> {
        check_is_no_file(&folder.path)?;
        let missed = self.missing.len();
        let contents = self
            .list(shared, base, [selection; 2], rounds, &folder.path)
            .await?;
        if contents.files.is_empty()
            && self.missing.len() == missed
            && !contents.is_filtered
            && !self.is_round
        {
            // A store has no empty folders.
            let is_there = is_web(&base.url);
            return Err(no_file(if is_there {
                Exit::Other
            } else {
                Exit::NotFound
            }));
        }
        if self.missing.len() == missed && !self.unconfirmed.contains(&self.bases.len()) {
            self.listed_folders
                .push((folder.path.clone(), base.url.clone()));
        }
        self.listed.push((self.bases.len(), base.clone()));
        for File { path, entry, .. } in contents.files {
            let path = file_name_encoding::on_disk(&path, &entry.url);
            let listed = path.components().count();
            let (path, chosen) = (folder.path.join(path), folder.chosen + listed);
            self.add(
                Destination {
                    path,
                    chosen,
                    listed,
                },
                entry,
            )?;
        }
        Ok(())
    }

    fn add(&mut self, destination: Destination, entry: Entry) -> Result<(), ExitError> {
        let Destination {
            path,
            chosen,
            listed,
        } = destination;
        if let Some(other) = self
            .items
            .get(&path)
            .filter(|other| other.entry.url != entry.url)
        {
            let (one, other, path) = (
                Redacted(&entry.url),
                Redacted(&other.entry.url),
                path.display(),
            );
            return Err(ExitError::usage(format!(
                "{other} and {one} would both be saved as {path}; download them with separate commands"
            )));
        }
        let item = Item {
            base: self.bases.len(),
            is_pinned: listed > 0 && HubPath::of(&entry.url).is_some(),
            entry,
            chosen,
            listed,
            links: Vec::new(),
        };
        self.items.insert(path, item);
        Ok(())
    }

    /// Adds the blobs of a repository, or of one folder or file of it.
    async fn add_snapshot(
        &mut self,
        shared: &CommandContext,
        args: &GetArgs,
        base: &Fetch,
        selection: &Selection,
    ) -> Result<Snapshot, ExitError> {
        let located = shared.preparer.locate(&base.url).await?;
        let place = HubPath::of(&located).filter(|_| base.url.scheme() == "hf");
        let place = place.ok_or_else(|| ExitError::usage("--hub-cache needs an hf:// URL"))?;
        let mut place = place.map_err(ExitError::usage)?;
        let mut selection = selection.clone();
        if !is_folder(args, &base.url) {
            let file = place
                .path
                .split_off(place.path.rfind('/').map_or(0, |at| at + 1));
            selection.include = vec![glob::Pattern::escape(&file).replace('{', "[{]").parse()?];
        } else if !place.path.is_empty() && !place.path.ends_with('/') {
            place.path.push('/');
        }
        let environment = shared.preparer.environment().await?;
        let root = args.output.clone().or_else(|| environment.hub_cache());
        let root =
            root.ok_or_else(|| ExitError::usage("name the hub's cache with HF_HUB_CACHE or -o"))?;
        let mut folder = base.clone();
        folder.url = place.url_like(&located).map_err(ExitError::usage)?;
        let (missed, everything) = (self.missing.len(), Selection::default());
        let mut contents = self
            .list(
                shared,
                &folder,
                [&everything, &selection],
                None,
                Path::new(""),
            )
            .await?;
        if is_folder(args, &base.url) {
            self.listed.push((self.bases.len(), folder.clone()));
        }
        let is_whole = place.path.is_empty() && self.missing.len() == missed;
        let all: Option<Vec<_>> =
            is_whole.then(|| contents.files.iter().map(|it| it.entry.clone()).collect());
        contents
            .files
            .retain(|it| selection.takes(&it.entry.path, &it.entry.url));
        let unusable = self.missing.split_off(missed).into_iter();
        self.missing.extend(
            unusable.filter(|(_, path, _)| selection.takes(&path.to_string_lossy(), &folder.url)),
        );
        if contents.files.is_empty() && !is_folder(args, &base.url) {
            return Err(no_file(Exit::NotFound));
        }
        let commit = contents.version.unwrap_or_default();
        let snapshot = Snapshot::new(&root, &place, &commit)
            .ok_or_else(|| anyhow!("the hub names no commit"))?;
        if !args.folder.dry_run && !contents.files.is_empty() && !snapshot.has_tree() {
            folder.url = place
                .at(&commit, "")
                .url_like(&located)
                .map_err(ExitError::usage)?;
            let is_part = all.as_ref().map(Vec::len) != Some(contents.files.len());
            let adds_files = contents.files.iter().any(|it| {
                let path = format!("{}{}", place.path, it.path);
                !snapshot.folder().join(path).exists()
            });
            let writing =
                hub_cache_index::write(shared, &snapshot, &folder, all, is_part, adds_files);
            Box::pin(writing).await?;
        }
        for File { path, entry, .. } in contents.files {
            let path = format!("{}{path}", place.path);
            let Some(blob) = entry
                .tag
                .as_deref()
                .and_then(|digest| snapshot.blob(digest))
            else {
                let why = anyhow!(
                    "the hub hides its digest; it needs a valid HF_TOKEN of a user who has accepted the repository's terms"
                );
                self.miss(path.into(), ExitError::new(Exit::SourceRefused, why));
                continue;
            };
            // Two snapshots may share a blob, but an item has the links of only one.
            if self
                .items
                .get(&blob.path)
                .is_some_and(|item| item.base != self.bases.len())
            {
                return Err(ExitError::usage(
                    "with --hub-cache, name each repository once",
                ));
            }
            let item = self.items.entry(blob.path).or_insert_with(|| Item {
                base: self.bases.len(),
                entry,
                is_pinned: true,
                chosen: blob.chosen,
                listed: blob.listed,
                links: Vec::new(),
            });
            item.links.push(path);
        }
        self.folder = snapshot.folder();
        Ok(snapshot)
    }

    /// Lists the folder at `base`, which is saved as `output`. A folder in it that cannot be listed is missing.
    /// During an outage, the version is one of which the cluster has the `wanted` files.
    async fn list(
        &mut self,
        shared: &CommandContext,
        base: &Fetch,
        [selection, wanted]: [&Selection; 2],
        rounds: Option<&mut PagedListing<'_>>,
        output: &Path,
    ) -> Result<ResolvedFiles, ExitError> {
        let mut listing = FolderLister {
            shared,
            base,
            selection: wanted,
            meaning: None,
            missing: Vec::new(),
            is_unconfirmed: false,
        };
        let contents = match rounds {
            Some(rounds) => rounds.next(&mut listing).await,
            None => resolve(&Target::Folder(base.url.clone()), selection, &mut listing).await,
        };
        self.unconfirmed
            .extend(listing.is_unconfirmed.then_some(self.bases.len()));
        self.meanings
            .extend(listing.meaning.map(|it| (self.bases.len(), it)));
        for (path, failure) in listing.missing {
            self.miss(output.join(path), failure);
        }
        let mut contents = contents?;
        for (path, why) in contents.unusable.drain(..) {
            let path = output.join(path.trim_start_matches('/'));
            self.miss(path, anyhow!(why).into());
        }
        Ok(contents)
    }
}
