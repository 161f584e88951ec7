//! The command that ends shares.

use std::collections::BTreeSet;
use std::sync::Arc;

use dfnode_api::policy::plain;
use dfnode_base::ambient::unix_millis;
use dfnode_record::{Entry, Role, SecretKey, Signer as _, shares_of};
use dfnode_source::share::{Name, Target};
use dfnode_source::shared_image_names::shown;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::manage::{check_owner, is_owner, visible};
use crate::command_author::Actor;
use crate::entries::end_evidence;
use crate::entries::share::{Share, remembered};
use crate::error::Error;
use crate::jobs::Jobs;
use crate::jobs::share_lookup::{is_meant, not_found};
use crate::record::Written;

/// Ends all versions of a name, or one share with an address. That needs its owner or an operator.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Unshare {
    /// The name or address.
    pub share: String,
    /// The name whose version is meant, if several have the address.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    pub name: Option<Name>,
    /// The name's owner key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub owner_key: Option<SecretKey>,
}

type FoundShare = (Arc<Entry>, Share);

pub(crate) async fn unshare(
    jobs: Arc<Jobs>,
    actor: Actor,
    request: Unshare,
) -> Result<Written, Error> {
    let advice = "`dfnode unpin` ends a pin, and `dfnode rm` removes cached files";
    let target = crate::jobs::share_lookup::parse(&request.share, advice)?;
    let found = choose(&jobs, &actor, &target, request.name.as_ref())?;
    for (_, share) in &found {
        check_owner(&jobs, &actor, request.owner_key.as_ref(), share, "end")?;
    }
    check_key_stays(&jobs, &found)?;
    let (record, via) = (&jobs.record, actor.via(&jobs.cx));
    let here = shares_of(&record.identity.public());
    let ends = found.iter().map(|(entry, share)| share.end(entry));
    let (own, mut others): (Vec<_>, _) = ends.partition(|end| end.key.starts_with(&here));
    let is_logged = !others.is_empty();
    // If the cluster has an admin key, no member accepts this host's signature for another host's share.
    if is_logged && !record.lock().admins().is_empty() {
        let allowed = actor.require(record, Role::Operator, "end a share of another host");
        allowed.map_err(|why| {
            Error::Forbidden(format!(
                "nothing was ended, because a version was shared on another host; to end that, {why}"
            ))
        })?;
    }
    // The host of a dropped version ends it too, but may be down.
    if actor.has_role(record, Role::Operator) {
        others.extend(end_evidence::of_dropped(
            &record.lock(),
            unix_millis(),
            |_, old| old.name == found[0].1.name && found.iter().all(|(_, it)| it.id != old.id),
        ));
    }
    let ends = [
        record.sign(&record.identity, &via, own),
        actor.sign(record, others),
    ];
    record.commit(|| Ok(ends.concat())).await?;
    jobs.refresh();
    for (_, share) in &found {
        crate::jobs::retention::wait_for_release(&jobs, share.id).await;
    }
    let owner = &found[0].1.owner;
    if !is_logged && owner.uid != actor.caller().uid {
        actor.log(record, &format!("ended a share of {}", owner.describe()));
    }
    record.audit.flush().await;
    let url = shown(&plain(&target.url()));
    let what = match (&target, &found[0].1.name) {
        (_, Some(name)) if found[0].1.expires <= unix_millis() => {
            format!("released the name {name}, whose share had expired")
        }
        (Target::Address(_), Some(name)) => format!("ended the version {url} of {name}"),
        (Target::Labelled(..), _) => format!("ended the version {url}"),
        _ => format!("ended the share {url}"),
    };
    let too_old = Vec::new();
    Ok(Written { what, too_old })
}

/// Refuses to end the last versions that have a name's owner key, if an earlier key would take its place.
fn check_key_stays(jobs: &Jobs, found: &[FoundShare]) -> Result<(), Error> {
    let (record, first) = (jobs.record.lock(), &found[0].1);
    let mut all = remembered(&record, unix_millis());
    all.retain(|(_, it)| it.name.is_some() && it.name == first.name && it.owner.is(&first.owner));
    let current = all.iter().find_map(|(_, it)| it.owner_key);
    all.retain(|(_, it)| found.iter().all(|(_, ended)| ended.id != it.id));
    let next = all.iter().find_map(|(_, it)| it.owner_key);
    if next.is_some() && next != current {
        let why = "nothing was ended, because the replaced owner key would be valid again; share another version first, or end the whole name";
        return Err(Error::Invalid(why.to_owned()));
    }
    Ok(())
}

/// The shares to end, at least one. The same content may be shared several times, so this takes the narrowest meaning.
fn choose(
    jobs: &Jobs,
    actor: &Actor,
    target: &Target,
    name: Option<&Name>,
) -> Result<Vec<FoundShare>, Error> {
    let (record, now) = (jobs.record.lock(), unix_millis());
    // Versions beyond the kept ones would come into effect again.
    let all = remembered(&record, now).into_iter();
    let all = all.filter(|(_, it)| now < it.expires || matches!(target, Target::Name(_)));
    let all = all.map(|(entry, it)| (Arc::clone(entry), it)).collect();
    drop(record);
    let mut found = visible(jobs, actor, all);
    found.retain(|(_, share)| {
        is_meant(jobs, share, target) && name.is_none_or(|name| share.name.as_ref() == Some(name))
    });
    if matches!(target, Target::Labelled(..)) {
        // As in `get`, a label means the newest version that has it. The digest of an image may have several tags.
        let mut names = BTreeSet::new();
        found.retain(|(_, share)| names.insert(share.name.clone()));
    }
    prefer(&mut found, |share| is_owner(jobs, actor, share));
    // Root counts as the owner of every user's share.
    prefer(&mut found, |share| {
        share.owner.uid == actor.caller().uid && is_owner(jobs, actor, share)
    });
    prefer(&mut found, |share| !share.is_secret);
    prefer(&mut found, |share| share.name.is_none());
    let names = found.iter().filter_map(|(_, share)| share.name.clone());
    let names = Vec::from_iter(names.map(String::from).collect::<BTreeSet<_>>());
    match names[..] {
        _ if found.is_empty() => Err(not_found(target)),
        [_, _, ..] => Err(Error::Invalid(format!(
            "that is a version of {}; say with --name which to end",
            names.join(" and ")
        ))),
        _ => Ok(found),
    }
}

/// Keeps only the preferred shares, if there are any.
fn prefer(found: &mut Vec<FoundShare>, is_preferred: impl Fn(&Share) -> bool) {
    if found.iter().any(|(_, share)| is_preferred(share)) {
        found.retain(|(_, share)| is_preferred(share));
    }
}
