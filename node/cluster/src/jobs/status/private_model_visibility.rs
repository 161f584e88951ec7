//! Lets `has` and `ls` show a private model to a user whom its hub lets read it. That gives no access to its bytes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dfnode_content::Target;
use dfnode_content::catalogue::{Catalogue, NamedVersion};
use dfnode_node::get::Fetch;
use dfnode_source::hubs::HubPath;
use futures::future::join_all;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::command_author::Actor;
use crate::error::Error;
use crate::jobs::Jobs;
use crate::jobs::catalogue_import::enter_jobs;

/// The limit on the models about which one command asks their hub.
/// `ls` hides further private models, but `has` tries the one that it is given.
const MAX_MODELS: usize = 32;
/// A model with more files stays hidden, unless the hub calls it ungated.
const MAX_FILES: usize = 1000;
/// How many of them are asked for at once.
const FILES_AT_ONCE: usize = 32;
/// How long the hub may delay a list of all models.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// Asks a hub whether the caller may read the models of which this host has private files.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct TryLogin {
    /// A request for a model, with the caller's login.
    #[schemars(skip)]
    pub request: Fetch,
    /// Whether all models of that hub are meant.
    pub is_for_all: bool,
}

pub(crate) async fn try_login(
    jobs: Arc<Jobs>,
    actor: Actor,
    TryLogin {
        mut request,
        is_for_all,
    }: TryLogin,
) -> Result<(), Error> {
    let node = &jobs.cx.node;
    let who = actor.sight(&jobs.record);
    if actor.is_remote() || who.may_see(Some(&[])) {
        return Ok(());
    }
    let uid = actor.caller().uid;
    // A key of the node may be meant for the named model alone.
    if is_for_all && request.auth().is_none() {
        return Ok(());
    }
    // A login is never for a hub that only the node names.
    let lacks_hub = request.auth().is_some() && HubPath::lacks_endpoint(&request.url);
    let typed = lacks_hub.then(|| request.clone());
    if lacks_hub {
        HubPath::name_endpoint(&mut request.url);
    }
    let Some(sent) = Box::pin(node.hooks().as_sent(uid, request))
        .await
        .filter(Fetch::has_credentials)
    else {
        return Ok(());
    };
    let Some(Ok(named)) = HubPath::of(&sent.url) else {
        return Ok(());
    };
    enter_jobs(&jobs).await;
    let limit = if is_for_all {
        LIST_TIMEOUT
    } else {
        Duration::MAX
    };
    let mut asks = Vec::new();
    for group in Catalogue::of(node).groups(false).await {
        let is_meant = group.source == named.endpoint
            && group
                .target
                .place()
                .is_some_and(|it| it.hub == named.hub && (is_for_all || it.name() == named.name()));
        if is_meant
            && asks.len() < MAX_MODELS
            && !(group.audience.includes(who)
                && node.hooks().may_see(who, group.tasks().collect()).await)
        {
            let (jobs, sent, typed) = (&jobs, &sent, typed.clone());
            let asking = async move {
                if let Some(mut typed) = typed {
                    typed.url = group.target.place()?.url_like(&typed.url).ok()?;
                    let settings = node.hooks().source_settings();
                    if !node.sources().may_bypass_upstream(&settings, &typed).await {
                        return None;
                    }
                }
                ask(jobs, uid, sent, group).await
            };
            asks.push(timeout(limit, Box::pin(asking)));
        }
    }
    join_all(asks).await;
    Ok(())
}

/// The user must get each file that this host has, or any one if the hub calls the model ungated.
async fn ask(jobs: &Jobs, uid: u32, sent: &Fetch, group: NamedVersion) -> Option<()> {
    let reader = (uid, group.family.clone(), group.source.clone());
    if jobs.readers.has(&reader) {
        return None;
    }
    let top = HubPath {
        endpoint: group.source.clone(),
        ..group.target.place()?
    };
    let members = group.members.iter();
    let paths: BTreeSet<_> = members
        .filter_map(|it| Some(it.name.parse::<Target>().ok()?.place()?.path))
        .collect();
    let files: Vec<_> = paths.iter().map(|it| top.at(&top.revision, it)).collect();
    let (first, rest) = files.split_first()?;
    check_file(jobs, sent, first).await?;
    if !rest.is_empty() && !jobs.notes.is_ungated(sent, first).await {
        if files.len() > MAX_FILES {
            return None;
        }
        for files in rest.chunks(FILES_AT_ONCE) {
            let checks: Vec<_> = files.iter().map(|it| check_file(jobs, sent, it)).collect();
            join_all(checks).await.into_iter().collect::<Option<()>>()?;
        }
    }
    jobs.readers.insert(reader, ());
    Some(())
}

async fn check_file(jobs: &Jobs, sent: &Fetch, file: &HubPath) -> Option<()> {
    let mut request = sent.clone();
    request.url = file.url().ok()?;
    jobs.cx.node.hooks().policy().check_url(&request.url).ok()?;
    jobs.notes.may_read(&request, file).await.then_some(())
}
