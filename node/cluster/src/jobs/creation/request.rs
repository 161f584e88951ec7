//! Checks the request for a new job, and writes the job once its source has answered.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use dfnode_api::policy::plain;
use dfnode_base::ambient::unix_millis;
use dfnode_content::Target;
use dfnode_content::image::RegistryLogin;
use dfnode_node::get::Fetch;
use dfnode_record::{MAX_VALUE_BYTES, PREHEATER_IDS, Role, Signer as _, UnsignedEntry};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::resolve::{ResolvedNames, resolve};
use super::variant_hashes::hash;
use crate::command_author::Actor;
use crate::entries::draft;
use crate::entries::job::{HostSelector, IDS, SourceProgress, Spec, feed_key, key_of, new_id};
use crate::error::{Error, printable};
use crate::jobs::Jobs;
use crate::jobs::lifecycle::replaced_by;
use crate::jobs::name_matching::{repeats_released, replaces, staying_beside};
use crate::jobs::placement::place;
use crate::jobs::source::JobSourceReads;
use crate::jobs::source::resume::{SavedRequest, attend};
use crate::jobs::status::view::JobView;
use crate::members::roster::{Label, Roster};

/// How long the record keeps a preheat.
const PREHEAT_LIFETIME: Duration = Duration::from_hours(24);
/// The default number of hosts of a pin without a label or a zone.
const REPLICAS: usize = 3;
const MAX_NAMES: usize = 256;
/// Longer filters are stored as their beginning and a hash.
const MAX_FILTER_CHARS: usize = 120;

/// Brings images, files or folders to hosts before they are needed.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub struct StartJob {
    /// Images such as `registry.example/app:1`, and URLs.
    pub names: Vec<String>,
    /// Whether the hosts keep them until the job is cancelled. It replaces a pin of the same names, filters and hosts.
    pub pin: bool,
    /// Whether clusters that name this one as their parent may have this pin's files.
    pub export: bool,
    /// While a hub is down, this pin's gated and private files go to the tokens that it has accepted within so many seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_access_seconds: Option<u64>,
    /// `all`, a number, or names and addresses between commas. Default: all; for a pin without labels or zone, 3.
    pub hosts: Option<String>,
    /// Only hosts with all these labels.
    pub labels: BTreeMap<String, String>,
    /// Only hosts in this zone.
    pub zone: Option<String>,
    /// Whether the number of hosts is for each zone. Its default is then 1.
    pub every_zone: bool,
    /// The images' platforms, such as `linux/arm64`, or `all`. Default: that of the asked host.
    pub platforms: Vec<String>,
    /// Whether the URLs of web servers are folders.
    pub recursive: bool,
    /// Of folders, only the paths that match one of these patterns.
    pub include: Vec<String>,
    /// Of folders, no paths that match one of these patterns.
    pub exclude: Vec<String>,
    /// Headers for the source. A registry gets only `Authorization`.
    pub headers: BTreeMap<String, String>,
    /// The user at the source.
    pub username: Option<String>,
    /// That user's password.
    pub password: Option<String>,
    /// For each name, the request as the command has prepared it with its user's files and variables.
    #[schemars(skip)]
    pub prepared: BTreeMap<String, NameWithCredential>,
    /// The hash of the wish that this pin fulfils. Only the node sets it.
    #[serde(skip)]
    pub wish: Option<String>,
}

/// A name with its credential.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NameWithCredential {
    /// The login for an image.
    Image(RegistryLogin),
    /// The request for a URL.
    Url(Box<Fetch>),
}

impl StartJob {
    pub(crate) fn spec(&self) -> Result<Spec, String> {
        if self.names.is_empty() || self.names.len() > MAX_NAMES {
            return Err(format!("name 1 to {MAX_NAMES} images, files or folders"));
        }
        if self.export && !self.pin {
            return Err("only a pin can be exported".to_owned());
        }
        self.check_access()?;
        let spec = Spec {
            names: self
                .names
                .iter()
                .map(|name| name.parse().map(|target: Target| target.key()))
                .collect::<Result<_, _>>()?,
            filters: self.filters(),
            is_pin: self.pin,
            is_exported: self.export,
            keep_access_seconds: self.keep_access_seconds,
            hosts: self.selector()?,
            created: unix_millis(),
            wish: self.wish.clone(),
            ..Spec::default()
        };
        check_length(&spec)?;
        Ok(spec)
    }

    fn check_access(&self) -> Result<(), &'static str> {
        let is_at_hub = |name: &String| name.parse().is_ok_and(|it: Target| it.place().is_some());
        match self.keep_access_seconds {
            Some(_) if !self.pin => Err("only a pin can keep access"),
            Some(0) => Err("--keep-access needs a time of at least a second, such as 7d"),
            Some(_) if !self.names.iter().any(is_at_hub) => Err(
                "--keep-access is only for the repositories of hubs, such as hf://OWNER/MODEL; for private images, see the setting outage-pulls",
            ),
            Some(_) | None => Ok(()),
        }
    }

    /// The filters as flags. Their order and repetitions do not count.
    fn filters(&self) -> String {
        let mut flags = BTreeSet::new();
        for (flag, values) in [
            ("include", &self.include),
            ("exclude", &self.exclude),
            ("platform", &self.platforms),
        ] {
            flags.extend(values.iter().map(|value| format!("--{flag} {value:?}")));
        }
        let text = Vec::from_iter(flags).join(" ");
        match text.char_indices().nth(MAX_FILTER_CHARS) {
            Some((end, _)) => format!("{}… {}", &text[..end], hash(&text)),
            None => text,
        }
    }

    fn selector(&self) -> Result<HostSelector, String> {
        let mut selector = HostSelector {
            is_per_zone: self.every_zone,
            zone: self.zone.clone(),
            ..HostSelector::default()
        };
        for (key, value) in &self.labels {
            let Label(key, value) = Label::of_selector(&format!("{key}={value}"))?;
            selector.labels.insert(key, value);
        }
        let is_narrowed = self.zone.is_some() || !self.labels.is_empty();
        match self.hosts.as_deref().map(str::trim) {
            None if self.every_zone => selector.count = Some(1),
            None => selector.count = (self.pin && !is_narrowed).then_some(REPLICAS),
            Some("all") => {}
            Some(text) if text.bytes().all(|byte| byte.is_ascii_digit()) => {
                let count = text
                    .parse()
                    .ok()
                    .filter(|count| (1..=dfnode_gossip::MAX_MEMBERS).contains(count));
                selector.count = Some(
                    count.ok_or("the hosts are `all`, a number of at least 1, or host names separated by commas")?,
                );
            }
            Some(text) => {
                selector.names = text
                    .split(',')
                    .map(|name| printable(name.trim()))
                    .filter(|it| !it.is_empty())
                    .collect();
            }
        }
        if self.every_zone && (selector.count.is_none() || self.zone.is_some()) {
            return Err("for every zone, give a number of hosts and no zone".to_owned());
        }
        Ok(selector)
    }
}

fn check_length(spec: &Spec) -> Result<(), String> {
    // The margin leaves room to mark the job as cancelled later.
    if serde_json::to_string(spec).is_ok_and(|text| text.len() + 16 > MAX_VALUE_BYTES) {
        return Err(
            "the names of files and hosts are too long together; make several jobs".to_owned(),
        );
    }
    Ok(())
}

/// The ids under which the actor may write a job.
fn ids_of(jobs: &Jobs, actor: &Actor) -> Range<u32> {
    if actor.only_preheats(&jobs.record) {
        PREHEATER_IDS
    } else {
        IDS
    }
}

/// Refuses a job that no host could finish.
pub(crate) fn check_hosts(
    jobs: &Jobs,
    actor: &Actor,
    spec: &Spec,
    roster: &Roster,
) -> Result<(), String> {
    let id = ids_of(jobs, actor).start;
    let all = jobs.all();
    let is_pinned_on = |name| {
        let mut specs = all.values().map(|job| &job.spec);
        specs.any(|it| it.is_pin && it.hosts.names.contains(name))
    };
    for name in &spec.hosts.names {
        match roster
            .live()
            .filter(|host| host.is_named(name))
            .max_by_key(|host| host.obeys_job(id))
        {
            Some(host) if host.obeys_job(id) => {}
            Some(_) => {
                return Err(format!(
                    "{name} runs a dfnode that is too old for this job; upgrade and restart it"
                ));
            }
            // That is no typing mistake, and a dead host must not keep a new version from the others.
            None if spec.is_pin && is_pinned_on(name) => {}
            None => {
                return Err(format!(
                    "no live host is called {name}; `dfnode hosts` lists them"
                ));
            }
        }
    }
    let me = jobs.cx.node.peer();
    if roster.get(&me).is_some_and(|own| own.member.labels.leech) {
        return Err("this host never uploads, because it runs with --leech; run the command on another host".to_owned());
    }
    // A pin may wait for its hosts.
    let has_hosts = |id| {
        spec.is_pin
            || !place(id, spec, me, roster, Instant::now())
                .chosen
                .is_empty()
    };
    if !has_hosts(IDS.start) {
        return Err("no live host matches; `dfnode hosts` lists labels and zones".to_owned());
    }
    if !has_hosts(id) {
        return Err(
            "the matching hosts run a version of dfnode that is too old for the role preheater; upgrade and restart them"
                .to_owned(),
        );
    }
    Ok(())
}

pub(crate) async fn start_job(
    jobs: Arc<Jobs>,
    actor: Actor,
    mut request: StartJob,
) -> Result<JobView, Error> {
    if request.pin && actor.only_preheats(&jobs.record) {
        actor.require(&jobs.record, Role::Operator, "start a pin")?;
    }
    let mut spec = request.spec().map_err(Error::Invalid)?;
    jobs.members.await_newcomers().await;
    let roster = jobs.members.roster();
    let newest = roster
        .live()
        .filter_map(|host| Some(host.card.as_ref()?.since))
        .max();
    spec.newest_member = newest.filter(|since| *since > spec.created);
    check_hosts(&jobs, &actor, &spec, &roster).map_err(Error::Invalid)?;
    let permit = Arc::clone(&jobs.fed).try_acquire_owned();
    let permit = permit.map_err(|_| {
        Error::Failed("this host is already reading the sources of too many pins and preheats; try again later, or on another host".to_owned())
    })?;
    let ResolvedNames {
        names,
        variants,
        bypassed,
        files,
        skipped,
        resolved,
        subjects,
        mut warnings,
        has_credentials,
        needs_login,
    } = Box::pin(resolve(&jobs, &actor, &mut request)).await?;
    spec.typed = std::mem::replace(&mut spec.names, names);
    spec.typed
        .retain(|it| !spec.names.contains(it) && !spec.names.contains(&format!("{it}/")));
    spec.set_variants(variants);
    spec.bypassed.extend(bypassed);
    spec.is_public = spec.is_pin && !has_credentials;
    check_length(&spec).map_err(Error::Invalid)?;
    let mut repeated = Vec::new();
    for old in jobs.all().values() {
        let urls = files.iter().map(|file| plain(&file.entry.url));
        if repeats_released(&spec, &resolved, urls, old) {
            repeated.push(old.id);
        }
    }
    let opening = JobSourceReads::open(
        &jobs,
        actor.caller(),
        spec.is_pin,
        files,
        resolved,
        subjects,
    );
    let reads = Box::pin(opening).await?;
    // There is no await between writing the job and spawning its reads, so a client that leaves cannot cause a job
    // without reads.
    let (id, replaced) = write(&jobs, &actor, &spec, &reads.feed(), &repeated).await?;
    let saved = SavedRequest::of(&actor, request).filter(|_| !needs_login);
    jobs.cx
        .spawn(attend(Arc::clone(&jobs), id, saved, reads, permit));
    jobs.record.audit.flush().await;
    let view = crate::jobs::manage::view_of(&jobs, id).await?;
    warnings.extend(staying_beside(&spec, &replaced, &jobs.all()));
    Ok(JobView {
        skipped,
        replaced,
        warnings,
        ..view
    })
}

/// Writes a job that has failed before it began, for a client that asks for the reason later.
pub(crate) async fn record_failure(
    jobs: &Jobs,
    actor: &Actor,
    request: &StartJob,
    why: &Error,
) -> Result<JobView, Error> {
    let spec = Spec {
        is_pin: false,
        keep_access_seconds: None,
        ..request.spec().map_err(Error::Invalid)?
    };
    let feed = SourceProgress {
        error: Some(why.for_record()),
        ..SourceProgress::default()
    };
    let (id, _) = write(jobs, actor, &spec, &feed, &[]).await?;
    crate::jobs::manage::view_of(jobs, id).await
}

/// Returns the job's id, and those of the pins that it replaces. These include the `repeated` ones.
async fn write(
    jobs: &Jobs,
    actor: &Actor,
    spec: &Spec,
    feed: &SourceProgress,
    repeated: &[u32],
) -> Result<(u32, Vec<u32>), Error> {
    let ids = ids_of(jobs, actor);
    let id = new_id(&jobs.record.lock(), ids);
    let lifetime = u64::try_from(PREHEAT_LIFETIME.as_millis())
        .ok()
        .filter(|_| !spec.is_pin);
    let (all, record) = (jobs.all(), &jobs.record);
    let replaced: Vec<_> = all
        .values()
        .filter(|job| replaces(spec, &job.spec) || repeated.contains(&job.id))
        .collect();
    let ends = |is_active| {
        let pins = replaced.iter().filter(|job| job.is_active() == is_active);
        let ends: Result<_, _> = pins.map(|job| draft(key_of(job.id), None::<&()>)).collect();
        ends.map(|ends| actor.sign(record, ends))
    };
    // A failed pin ends at once. The others end when the new one is ready.
    let (mut entries, spec) = (
        ends(false)?,
        Spec {
            ends: ends(true)?,
            ..spec.clone()
        },
    );
    check_length(&spec).map_err(|_| {
        Error::Invalid("the job is too long together with the pins that it replaces; end some with `dfnode unpin ID`".to_owned())
    })?;
    let own = UnsignedEntry {
        until: lifetime.map(|lifetime| spec.created + lifetime),
        delegate: Some(record.identity.public()),
        ..draft(key_of(id), Some(&spec))?
    };
    entries.extend(actor.sign(record, vec![own]));
    let first = draft(feed_key(&key_of(id)), Some(feed))?;
    entries.extend(record.sign(&record.identity, "", vec![first]));
    jobs.reading
        .lock()
        .extend(feed.error.is_none().then_some(id));
    if let Err(error) = record.commit(|| Ok(entries)).await {
        jobs.reading.lock().remove(&id);
        return Err(error);
    }
    jobs.refresh();
    Ok((id, replaced_by(&spec)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn hosts(mut request: serde_json::Value) -> Result<String, String> {
        request["names"] = json!(["app"]);
        let request: StartJob = serde_json::from_value(request).map_err(|it| it.to_string())?;
        Ok(request.spec()?.hosts.to_string())
    }

    #[test]
    fn each_kind_of_job_has_its_default_hosts() {
        for (request, expected) in [
            (json!({}), "all hosts"),
            (json!({"pin": true}), "3 hosts"),
            (
                json!({"pin": true, "labels": {"a": "b"}}),
                "all hosts with a=b",
            ),
            (
                json!({"pin": true, "every_zone": true}),
                "1 host in every zone",
            ),
            (json!({"hosts": " b, a,", "zone": "z"}), "a,b in zone z"),
        ] {
            assert_eq!(hosts(request).unwrap(), expected);
        }
    }

    #[test]
    fn senseless_requests_are_refused() {
        for request in [
            json!({"hosts": "0"}),
            json!({"hosts": ""}),
            json!({"hosts": "99999999999999999999999"}),
            json!({"hosts": "all", "every_zone": true}),
            json!({"labels": {"a b": "c"}}),
            json!({"export": true}),
            json!({"pin": true, "keep_access_seconds": 60}),
        ] {
            assert!(hosts(request.clone()).is_err(), "{request}");
        }
    }
}
