//! Finds the files behind the names of a new job, with its author's credentials, and within the operators' limits.

use std::sync::Arc;
use std::time::Duration;

use dfnode_api::policy::plain;
use dfnode_api::sources::{RepositoryId, with_retries};
use dfnode_content::catalogue::notes::job::ResolvedName;
use dfnode_content::catalogue::{Catalogue, NameResolution};
use dfnode_content::image::{ImageName, ImageReader, RegistryLogin};
use dfnode_content::{File, ResolvedFiles, Selection, SourceAccessor, Target};
use dfnode_http::origin::Origin;
use dfnode_node::get::{Auth, Fetch, GetError, SourcePolicy};
use dfnode_node::ops::{ListFolder, Principal};
use dfnode_source::caller_source::FILE_SCHEME;
use dfnode_source::hubs::{FileLookupOptions, Hub, HubPath, is_hash};
use dfnode_source::{Page, check_scheme, is_web};
use dfnode_tracker::Digest;
use tokio::time::timeout;
use url::Url;

use super::request::{NameWithCredential, StartJob};
use super::{bucket_region_redirect, hubs, variant_hashes};
use crate::command_author::Actor;
use crate::entries::job::ContentVariant;
use crate::error::{Error, printable};
use crate::jobs::Jobs;

/// The limit on the files of a job.
const MAX_FILES: usize = 50_000;
/// The limit on the skipped files that a reply names.
const MAX_SKIPPED: usize = 20;
/// The limit on what a job's feed says about its names. Hosts list the files of further names by their URLs.
const MAX_RESOLVED_BYTES: usize = 8 * 1024;
/// How long a source gets to show whether a pin's content is public. Only a warning depends on that.
const PUBLIC_TIMEOUT: Duration = Duration::from_secs(10);

/// What the names of a job stand for.
#[derive(Default)]
pub(in crate::jobs) struct ResolvedNames {
    /// Each name in its one spelling.
    pub(in crate::jobs) names: Vec<String>,
    pub(in crate::jobs) variants: Vec<ContentVariant>,
    /// The upstream hub's repositories instead of which the vendor's were taken.
    pub(in crate::jobs) bypassed: Vec<RepositoryId>,
    pub(in crate::jobs) files: Vec<File>,
    /// The listed files that `get` could not write either, each with the reason.
    pub(in crate::jobs) skipped: Vec<String>,
    /// The versions, as every host gets them.
    pub(in crate::jobs) resolved: Vec<NameResolution>,
    pub(in crate::jobs) subjects: Vec<ResolvedName>,
    pub(in crate::jobs) warnings: Vec<String>,
    /// Whether any name may have been read with a credential, be it the author's or the node's.
    pub(in crate::jobs) has_credentials: bool,
    /// Whether any name may need the author's credential.
    pub(in crate::jobs) needs_login: bool,
}

/// If a store names another region, or a model comes from the vendor's hub, `request` is corrected.
pub(in crate::jobs) async fn resolve(
    jobs: &Arc<Jobs>,
    actor: &Actor,
    request: &mut StartJob,
) -> Result<ResolvedNames, Error> {
    if actor.is_remote() && !request.prepared.is_empty() {
        return Err(Error::Invalid("unknown field `prepared`".to_owned()));
    }
    let mut found = ResolvedNames::default();
    for name in request.names.clone() {
        let mut added = Box::pin(add(jobs, actor, request, &name, &mut found)).await;
        if let Err(Error::Source(_, error)) = &added
            && let Ok(url) = name.parse()
            && let Some(corrected) =
                bucket_region_redirect::corrected(&fetch(request, &name, &url), error)
        {
            request
                .prepared
                .insert(name.clone(), NameWithCredential::Url(corrected.into()));
            added = Box::pin(add(jobs, actor, request, &name, &mut found)).await;
        }
        added?;
    }
    if let Some(more @ 1..) = found.skipped.len().checked_sub(MAX_SKIPPED) {
        found.skipped.truncate(MAX_SKIPPED);
        found.skipped.push(format!("{more} more"));
    }
    found.resolved = for_feed(&found.resolved);
    Ok(found)
}

/// Leaves out a name that overlaps another revision of its model, because a job's list does not tell their files apart.
fn for_feed(all: &[NameResolution]) -> Vec<NameResolution> {
    let places: Vec<_> = all
        .iter()
        .map(|it| it.name.parse::<Target>().ok()?.place())
        .collect();
    let overlap = |(one, other): (&HubPath, &HubPath)| {
        one.name() == other.name()
            && (one.path.starts_with(&other.path) || other.path.starts_with(&one.path))
    };
    let mut kept = Vec::new();
    let mut bytes = 0;
    for (resolved, place) in all.iter().zip(&places) {
        let mut others = all
            .iter()
            .zip(&places)
            .filter(|it| it.0.version != resolved.version);
        let is_ambiguous = others.any(|it| place.as_ref().zip(it.1.as_ref()).is_some_and(overlap));
        bytes += serde_json::to_string(resolved).map_or(0, |text| text.len() + 1);
        if !is_ambiguous && bytes <= MAX_RESOLVED_BYTES {
            kept.push(resolved.clone());
        }
    }
    kept
}

/// Gives a single file of a branch its commit, as a listing does for the files of a folder.
async fn find_commit(jobs: &Jobs, sent: &Fetch, contents: &mut ResolvedFiles) -> Result<(), Error> {
    let (Some(Ok(place)), [file], None) = (
        HubPath::of(&sent.url),
        &mut contents.files[..],
        &contents.version,
    ) else {
        return Ok(());
    };
    if place.hub == Hub::HuggingFace && !is_hash(&place.revision) {
        let question = FileLookupOptions {
            max_age: Duration::ZERO,
            wants_details: false,
        };
        let described = with_retries(|_| jobs.cx.node.describe(sent, &place, question)).await;
        let commit = described
            .map_err(|error| Error::Source(file.name(), error))?
            .revision;
        file.entry.url = place
            .at(&commit, &place.path)
            .url()
            .map_err(Error::Invalid)?;
        contents.version = Some(commit);
    }
    Ok(())
}

/// Whether every user can list a share of this name or address.
fn is_open_share(jobs: &Jobs, name: &str) -> bool {
    jobs.all().values().any(|job| {
        job.spec.share.as_ref().is_some_and(|it| !it.is_secret)
            && job.spec.names.iter().any(|it| it == name)
    })
}

/// The warning for a private name. `obstacle` is why its pin cannot keep access, if it was asked to.
fn private_warning(key: &str, target: &Target, obstacle: Option<&str>) -> String {
    let is_at_hub = target.place().is_some();
    let advice = match target {
        _ if is_at_hub => obstacle.or(Some("see --keep-access")),
        Target::Image(_) => Some("see the setting outage-pulls"),
        Target::File(url) | Target::Folder(url) if !is_web(url) => {
            Some("pin a public bucket with --anonymous")
        }
        Target::File(_) | Target::Folder(_) | Target::Model(_) | Target::Share(_) => None,
    };
    let advice = advice.map_or_default(|it| format!("; {it}"));
    // The cluster may have a file's version from a download without credentials, which makes it public.
    let risk = if matches!(target, Target::File(_)) && !is_at_hub {
        "is read with credentials, so it might not"
    } else {
        "is not known to be public, so it will not"
    };
    format!("{key} {risk} be served during an outage of its source{advice}")
}

impl ResolvedNames {
    /// Adds the version of a target. Returns its key, with the owner of its model.
    async fn add_version(
        &mut self,
        access: &JobAccess<'_>,
        request: &StartJob,
        target: &Target,
        contents: &mut ResolvedFiles,
    ) -> Result<String, Error> {
        let jobs = access.jobs;
        let uid = access.actor.caller().uid;
        let sent = match contents.request() {
            _ if matches!(target, Target::Share(_)) => {
                let key = target.key();
                let is_secret = !is_open_share(jobs, &key);
                self.has_credentials |= is_secret;
                self.needs_login |= is_secret;
                return Ok(key);
            }
            Some(named) => Box::pin(jobs.cx.node.hooks().as_sent(uid, named)).await,
            None => None,
        };
        let brings_login = access.login != RegistryLogin::Anonymous
            || access.fetch.as_ref().is_some_and(Fetch::has_credentials);
        self.has_credentials |= brings_login
            || target.url().is_some() && sent.as_ref().is_none_or(Fetch::has_credentials);
        let mut resolved = NameResolution {
            name: target.key(),
            is_unconfirmed: contents.files.iter().any(File::is_unconfirmed),
            ..NameResolution::default()
        };
        if let Some(sent) = &sent {
            if !target.is_folder() {
                Box::pin(find_commit(jobs, sent, contents)).await?;
            }
            resolved = Catalogue::describe(&Target::of_url(&sent.url, target.is_folder()), sent);
            resolved.is_filtered = !request.include.is_empty() || !request.exclude.is_empty();
        }
        let place = target.place();
        let lacks_owner = place.as_ref().is_some_and(|it| !it.has_owner());
        let key = if lacks_owner {
            resolved.name.clone()
        } else {
            target.key()
        };
        resolved.version = contents.version.clone().or_else(|| Some(place?.revision));
        let is_described = sent.is_some() || target.url().is_none();
        if is_described && (resolved.version.is_some() || target.is_folder()) {
            self.resolved.push(resolved);
        }
        let Some(mut subject) = ResolvedName::of(contents, sent) else {
            self.needs_login |= brings_login;
            return Ok(key);
        };
        let is_at_hub = target.place().is_some();
        let seconds = request.keep_access_seconds.filter(|_| is_at_hub);
        let keeping = seconds.map(|it| subject.keep_access(&jobs.notes, it));
        let mut is_private = None;
        if request.pin {
            let asking = timeout(PUBLIC_TIMEOUT, subject.is_private(&jobs.notes));
            is_private = asking.await.ok().flatten();
        }
        // Any other source may give other content without the login.
        let has_digests = is_at_hub || matches!(target, Target::Image(_));
        self.needs_login |= brings_login && !(has_digests && is_private == Some(false));
        if is_private == Some(true) && keeping != Some(Ok(())) {
            let obstacle = keeping.and_then(Result::err);
            self.warnings.push(private_warning(&key, target, obstacle));
        } else if let Some(why) = subject.listing_fault().filter(|_| request.pin) {
            self.warnings.push(format!(
                "{key} cannot be listed during an outage of its source: {why}"
            ));
        }
        self.subjects.push(subject);
        Ok(key)
    }
}

async fn add(
    jobs: &Arc<Jobs>,
    actor: &Actor,
    request: &mut StartJob,
    name: &str,
    found: &mut ResolvedNames,
) -> Result<(), Error> {
    if name.parse::<Digest>().is_ok() {
        let what = "a digest alone has no source; write IMAGE@DIGEST, or the file's URL";
        return Err(Error::Invalid(what.to_owned()));
    }
    let mut target =
        crate::jobs::share_lookup::with_tag(jobs, name.parse().map_err(Error::Invalid)?);
    let mut fetch = target.url().map(|url| fetch(request, name, url));
    let (sources, settings) = (
        jobs.cx.node.sources(),
        jobs.cx.node.hooks().source_settings(),
    );
    let choice = fetch
        .as_ref()
        .and_then(|it| sources.hub_choice(&settings, it));
    let mut is_at_upstream = false;
    if let Some(fetch) = &mut fetch {
        is_at_upstream = Box::pin(choose_hub(jobs, actor, fetch)).await;
        target = Target::of_url(&fetch.url, request.recursive);
    }
    let mut access = JobAccess {
        jobs,
        actor,
        login: login(request, name),
        fetch,
        earlier: found.files.len() + found.skipped.len(),
        is_lookup: false,
    };
    let selection = selection_of(request, &target)?;
    let mut outcome = dfnode_content::resolve(&target, &selection, &mut access).await;
    if let Some(choice) = &choice
        && is_at_upstream
        && hubs::needs_vendor(choice, &outcome).await?
    {
        is_at_upstream = false;
        let fetch = access.fetch.insert(choice.at_vendor());
        target = Target::of_url(&fetch.url, request.recursive);
        outcome = dfnode_content::resolve(&target, &selection, &mut access).await;
    }
    let mut contents = outcome?;
    access.check_count(contents.files.len())?;
    let key = Box::pin(found.add_version(&access, request, &target, &mut contents)).await?;
    if let Some(choice) = choice.filter(|_| !is_at_upstream) {
        found.bypassed.extend(hubs::bypassed(&choice, &key));
        let prepared = NameWithCredential::Url(choice.at_vendor().into());
        request.prepared.insert(name.to_owned(), prepared);
    }
    let ResolvedFiles {
        files, unusable, ..
    } = contents;
    let folder = key.trim_end_matches('/');
    let mut skipped = unusable
        .iter()
        .map(|(path, why)| format!("{folder}/{}: {why}", printable(path)));
    if is_listed(&target) {
        if files.is_empty() {
            let but = skipped
                .next()
                .map_or_default(|it| format!("; skipped {it}"));
            return Err(Error::NotFound(format!(
                "{folder}/ has no matching file{but}"
            )));
        }
        for file in &files {
            check_source(jobs, actor, &file.entry.url)?;
        }
    }
    found.skipped.extend(skipped);
    for warning in selection.warnings() {
        found.warnings.push(format!("in {folder}/, {warning}"));
    }
    if found.files.is_empty() {
        found.files = files;
    } else {
        found.files.extend(files);
    }
    found.names.push(key);
    if let Some(fetch) = &mut access.fetch {
        fetch.url = jobs.cx.node.hooks().normalized(&fetch.url).await;
    }
    found
        .variants
        .push(variant_hashes::of(&target, access.fetch.as_ref()));
    Ok(())
}

/// Chooses the hub of a request that names none, and returns whether that is the upstream. The files' URLs name their
/// hub, so the credential must be settled before it is copied to them.
async fn choose_hub(jobs: &Jobs, actor: &Actor, fetch: &mut Fetch) -> bool {
    let node = &jobs.cx.node;
    let settings = node.hooks().source_settings();
    if matches!(HubPath::of(&fetch.url), Some(Ok(place)) if settings.is_mirror(place.hub)) {
        let usual = node.hooks().normalized(&fetch.url).await;
        // An allowlist may admit only the vendor's hub.
        if matches!(check_source(jobs, actor, &usual), Err(Error::Forbidden(_))) {
            HubPath::name_endpoint(&mut fetch.url);
        }
    }
    node.sources().choose_hub(&settings, fetch).await.is_some()
}

const fn is_listed(target: &Target) -> bool {
    match target {
        Target::Folder(_) | Target::Model(_) => true,
        Target::File(_) | Target::Image(_) | Target::Share(_) => false,
    }
}

fn selection_of(request: &StartJob, target: &Target) -> Result<Selection, Error> {
    let mut selection = Selection {
        platforms: request.platforms.clone(),
        ..Selection::default()
    };
    if is_listed(target) {
        selection.include = patterns(&request.include)?;
        selection.exclude = patterns(&request.exclude)?;
    } else if matches!(target, Target::Share(_))
        && !(request.include.is_empty() && request.exclude.is_empty())
    {
        return Err(Error::Invalid(
            "a share can only be pinned or preheated as a whole; leave out --include and --exclude"
                .to_owned(),
        ));
    }
    Ok(selection)
}

pub(crate) fn patterns(texts: &[String]) -> Result<Vec<glob::Pattern>, Error> {
    let all: Result<Vec<_>, _> = texts.iter().map(|text| Selection::pattern(text)).collect();
    all.map_err(|error| Error::Invalid(error.to_string()))
}

pub(in crate::jobs) fn fetch(request: &StartJob, name: &str, url: &Url) -> Fetch {
    let mut fetch = Fetch::new(url.clone());
    fetch.headers = request.headers.clone().into_iter().collect();
    let password = request.password.clone().unwrap_or_default();
    let mut fetch = match (request.prepared.get(name), request.username.clone()) {
        (Some(NameWithCredential::Url(prepared)), _) => Fetch::clone(prepared),
        (_, Some(user)) => fetch.with_auth(Auth::Basic { user, password }),
        (_, None) => fetch,
    };
    if fetch.url.path().ends_with("//") && (request.recursive || !is_web(&fetch.url)) {
        let folder = format!("{}/", fetch.url.path().trim_end_matches('/'));
        fetch.url.set_path(&folder);
    }
    fetch
}

fn login(request: &StartJob, name: &str) -> RegistryLogin {
    let header = request
        .headers
        .iter()
        .find(|(name, _)| name.eq_ignore_ascii_case("authorization"));
    match (request.prepared.get(name), header, request.username.clone()) {
        (Some(NameWithCredential::Image(login)), ..) => login.clone(),
        (_, Some((_, value)), _) => RegistryLogin::Header(value.clone()),
        (_, _, Some(user)) => {
            RegistryLogin::Password(user, request.password.clone().unwrap_or_default())
        }
        (_, None, None) => RegistryLogin::Anonymous,
    }
}

/// An actor's access to one target, from inside the daemon.
pub(in crate::jobs) struct JobAccess<'a> {
    pub(in crate::jobs) jobs: &'a Arc<Jobs>,
    pub(in crate::jobs) actor: &'a Actor,
    /// The credential for an image.
    pub(in crate::jobs) login: RegistryLogin,
    /// The request for a URL, if the actor has given more than the URL.
    pub(in crate::jobs) fetch: Option<Fetch>,
    /// The number of files of the job's earlier names.
    pub(in crate::jobs) earlier: usize,
    /// Whether the target is only asked about.
    pub(in crate::jobs) is_lookup: bool,
}

impl SourceAccessor for JobAccess<'_> {
    type Error = Error;

    const IS_JOB: bool = true;

    fn failed(&self, name: String, error: GetError) -> Error {
        Error::Source(name, error)
    }

    fn request(&self, url: &Url) -> Result<Fetch, Error> {
        let given = self.fetch.clone();
        let mut fetch = given.unwrap_or_else(|| Fetch::new(url.clone()));
        if fetch.url.scheme() == FILE_SCHEME || check_scheme(&fetch.url).is_err() {
            let scheme = fetch.url.scheme();
            return Err(Error::Invalid(format!(
                "the node cannot read {scheme}:// URLs by itself, so no job can name them; \
                 `dfnode get` reads them, and `dfnode share` offers a local file to all hosts"
            )));
        }
        check_source(self.jobs, self.actor, &fetch.url)?;
        (fetch.range, fetch.pipe, fetch.source) = (None, false, SourcePolicy::Auto);
        // A job is often started just after its file was replaced.
        fetch.max_age = Some(Duration::ZERO);
        Ok(fetch.with_allowlist(self.actor.allowlist(&self.jobs.cx)))
    }

    async fn page(
        &mut self,
        _: &str,
        request: Fetch,
        cursor: Option<String>,
    ) -> Result<Option<Page>, Error> {
        let top = plain(&self.fetch.as_ref().unwrap_or(&request).url);
        let failed = |error| Error::Source(format!("{}/", top.trim_end_matches('/')), error);
        let (node, who) = (&self.jobs.cx.node, Principal::User(self.actor.caller()));
        let page = node.call(who, ListFolder { request, cursor }).await?;
        page.map(Some).map_err(failed)
    }

    fn check_count(&self, count: usize) -> Result<(), Error> {
        if self.earlier + count > MAX_FILES {
            return Err(Error::Invalid(format!(
                "a job has at most {MAX_FILES} files; make several"
            )));
        }
        Ok(())
    }

    fn image(&self, name: &ImageName) -> Result<ImageReader, Error> {
        if let Some(url) = name.url() {
            check_source(self.jobs, self.actor, &url)?;
        }
        let (cx, login) = (&self.jobs.cx, self.login.clone());
        let config = cx.config.borrow().registries.clone();
        let allowlist = self.actor.allowlist(cx);
        ImageReader::new(config, cx.node.clone(), allowlist, name.clone(), login)
            .map(|reader| reader.with_lookup(self.is_lookup))
            .map_err(|error| Error::Source(name.to_string(), error))
    }

    async fn share(&self, url: &Url) -> Result<ResolvedFiles, Error> {
        let mut contents = ResolvedFiles::default();
        for (part, fetch) in
            Box::pin(crate::jobs::share_lookup::parts_of(self.jobs, url.as_str())).await?
        {
            let mut file = File::of(fetch);
            file.entry.length = Some(part.length);
            file.base = part.base.as_deref().copied();
            contents.files.push(file);
        }
        Ok(contents)
    }
}

/// Checks `url` against the allowlist and the blocks. The allowlist also applies to each connection, but cached content
/// needs no connection.
fn check_source(jobs: &Jobs, actor: &Actor, url: &Url) -> Result<(), Error> {
    if let Some((allowlist, origin)) = actor
        .allowlist(&jobs.cx)
        .zip(Origin::of_url(&dfnode_source::served_at(url)))
    {
        allowlist
            .check(&origin.authority, [])
            .map_err(|error| Error::Forbidden(error.to_string()))?;
    }
    jobs.cx
        .node
        .hooks()
        .policy()
        .check_url(url)
        .map_err(|blocked| Error::Source(plain(url), blocked.into()))
}
