//! The command that ends shares.

use std::collections::BTreeSet;
use std::sync::Arc;

use dfnode_api::policy::plain;
use dfnode_base::ambient::unix_millis;
use dfnode_record::{Draft, Entry, Signer as _, shares_of};
use dfnode_source::share::{Name, Target};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::manage::{check_owner, is_owner, visible};
use crate::actor::Actor;
use crate::entries::draft;
use crate::entries::share::{Share, unexpired};
use crate::error::Error;
use crate::jobs::Jobs;
use crate::jobs::shares::{is_meant, not_found};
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
}

type Found = (Arc<Entry>, Share);

pub(crate) async fn unshare(
    jobs: Arc<Jobs>,
    actor: Actor,
    request: Unshare,
) -> Result<Written, Error> {
    let advice = "`dfnode unpin` ends a pin, and `dfnode rm` removes cached files";
    let target = crate::jobs::shares::parse(&request.share, advice)?;
    let found = choose(&jobs, &actor, &target, request.name.as_ref())?;
    for (_, share) in &found {
        check_owner(&jobs, &actor, share, "end")?;
    }
    let here = shares_of(&jobs.record.identity.public());
    for (entry, _) in &found {
        let end = vec![Draft {
            until: entry.body.until,
            ..draft(entry.body.key.clone(), None::<&()>)?
        }];
        if entry.body.key.starts_with(&here) {
            jobs.record
                .write(&jobs.record.identity, &actor.via(&jobs.cx), end)?;
        } else {
            actor.sign(&jobs.record, end)?;
        }
    }
    jobs.refresh();
    jobs.record.save().await;
    let url = plain(&target.url());
    let what = match (&target, &found[0].1.name) {
        (Target::Address(_), Some(name)) => format!("ended the version {url} of {name}"),
        _ => format!("ended the share {url}"),
    };
    let too_old = Vec::new();
    Ok(Written { what, too_old })
}

/// The shares to end, at least one. The same content may be shared several times, so this takes the narrowest meaning.
fn choose(
    jobs: &Jobs,
    actor: &Actor,
    target: &Target,
    name: Option<&Name>,
) -> Result<Vec<Found>, Error> {
    let record = jobs.record.lock();
    // Versions beyond the kept ones would come into effect again.
    let all = unexpired(&record, unix_millis()).into_iter();
    let all = all.map(|(entry, it)| (Arc::clone(entry), it)).collect();
    drop(record);
    let mut found = visible(jobs, actor, all);
    found.retain(|(_, share)| {
        is_meant(jobs, share, target) && name.is_none_or(|name| share.name.as_ref() == Some(name))
    });
    prefer(&mut found, |share| is_owner(jobs, actor, share));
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
fn prefer(found: &mut Vec<Found>, is_preferred: impl Fn(&Share) -> bool) {
    if found.iter().any(|(_, share)| is_preferred(share)) {
        found.retain(|(_, share)| is_preferred(share));
    }
}
