//! The routes that Harbor's Dragonfly driver calls, from Harbor 2.12 on. They are those of Dragonfly's open API.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::command_author::Actor;
use crate::error::Error;
use crate::jobs::{self, HostProgress, JobState, JobView, Jobs, ShowJob, StartJob};

/// Harbor waits 30 s for a response.
const START_TIMEOUT: Duration = Duration::from_secs(25);

/// Harbor's test of the connection, which fails unless the token may preheat.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct Health {}

/// Starts a preheat in Dragonfly's terms. If the source refuses, the job has the state `FAILURE`.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct Preheat {
    /// `preheat`.
    r#type: String,
    args: Arguments,
}

/// Go sends zero values and `null` for what is not set.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Arguments {
    /// The URL of a manifest or a file.
    url: String,
    urls: Option<Vec<String>>,
    headers: Option<BTreeMap<String, String>>,
    username: String,
    password: String,
    platform: String,
    /// `single_seed_peer` or empty for one host, `all_seed_peers` for one in each zone, or `all_peers`.
    scope: String,
    /// The hosts' addresses. They go before `count`, which goes before `percentage` and `scope`.
    ips: Option<Vec<String>>,
    count: Option<usize>,
    percentage: Option<usize>,
}

/// A job in Dragonfly's terms.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Job {
    id: u32,
    created_at: String,
    updated_at: String,
    /// `PENDING`, `SUCCESS` or `FAILURE`.
    state: &'static str,
    result: Value,
}

pub(crate) async fn health(_: Arc<Jobs>, _: Actor, _: Health) -> Result<&'static str, Error> {
    Ok("OK")
}

pub(crate) async fn preheat(jobs: Arc<Jobs>, actor: Actor, request: Preheat) -> Result<Job, Error> {
    if request.r#type != "preheat" {
        return Err(Error::Invalid(
            "the only type of job is `preheat`".to_owned(),
        ));
    }
    let request = request
        .args
        .into_job(jobs.members.roster().live().count())?;
    let starting = Box::pin(jobs::start_job(
        Arc::clone(&jobs),
        actor.clone(),
        request.clone(),
    ));
    let late = |_| {
        Err(Error::Failed(
            "the source does not answer in time".to_owned(),
        ))
    };
    let view = match timeout(START_TIMEOUT, starting).await.unwrap_or_else(late) {
        Ok(view) => view,
        Err(error) => jobs::record_failure(&jobs, &actor, &request, &error).await?,
    };
    Ok(Job::of(&view))
}

pub(crate) async fn show(jobs: Arc<Jobs>, actor: Actor, request: ShowJob) -> Result<Job, Error> {
    Ok(Job::of(&jobs::show(jobs, actor, request).await?))
}

/// The job that a request's body asks for.
#[cfg(any(fuzzing, test))]
pub(crate) fn read(body: &[u8]) -> Option<StartJob> {
    serde_json::from_slice::<Preheat>(body)
        .ok()?
        .args
        .into_job(3)
        .ok()
}

impl Arguments {
    fn into_job(self, members: usize) -> Result<StartJob, Error> {
        let given = |text: String| Some(text).filter(|text| !text.is_empty());
        let share = self
            .percentage
            .map(|percentage| (members * percentage.min(100)).div_ceil(100));
        let count = self.count.into_iter().chain(share).find(|count| *count > 0);
        let hosts =
            given(self.ips.unwrap_or_default().join(",")).or_else(|| Some(count?.to_string()));
        let (default, every_zone) = match self.scope.as_str() {
            "" | "single_seed_peer" => ("1", false),
            "all_seed_peers" => ("1", hosts.is_none()),
            "all_peers" => ("all", false),
            _ => {
                return Err(Error::Invalid(
                    "the scope is single_seed_peer, all_seed_peers or all_peers".to_owned(),
                ));
            }
        };
        Ok(StartJob {
            names: given(self.url)
                .into_iter()
                .chain(self.urls.unwrap_or_default())
                .collect(),
            hosts: hosts.or_else(|| Some(default.to_owned())),
            every_zone,
            platforms: Vec::from_iter(given(self.platform)),
            headers: self.headers.unwrap_or_default(),
            username: given(self.username),
            password: given(self.password),
            ..StartJob::default()
        })
    }
}

impl Job {
    fn of(view: &JobView) -> Self {
        // The formatter takes no later time.
        let time = |unix_ms: u64| UNIX_EPOCH + Duration::from_millis(unix_ms.min(1 << 47));
        let time = |unix_ms| humantime::format_rfc3339_seconds(time(unix_ms)).to_string();
        let (state, error) = match view.state {
            JobState::Running => ("PENDING", ""),
            JobState::Ready => ("SUCCESS", ""),
            // Harbor asks how the preheat went, and not what has become of its files.
            JobState::Short if !view.pin => ("SUCCESS", ""),
            JobState::Cancelled => ("FAILURE", "an operator has cancelled the preheat"),
            JobState::Short | JobState::Lost | JobState::Failed => {
                ("FAILURE", view.error.as_deref().unwrap_or_default())
            }
        };
        let task = |host: &HostProgress| json!({"url": view.names.first(), "hostname": host.name, "ip": host.address, "description": host.problem.as_deref().unwrap_or_default()});
        let tasks = |is_ready| {
            view.hosts
                .iter()
                .filter(|host| host.ready == is_ready && state != "PENDING")
                .map(task)
                .collect::<Vec<_>>()
        };
        let results = json!([{"scheduler_cluster_id": 1, "success_tasks": tasks(true), "failure_tasks": tasks(false)}]);
        Self {
            id: view.id,
            created_at: time(view.created_unix_ms),
            updated_at: time(view.ended_unix_ms.unwrap_or(view.created_unix_ms)),
            state,
            result: json!({"job_states": [{"error": error, "results": results}]}),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dragonflys_scopes_choose_hosts() {
        for (arguments, hosts, every_zone) in [
            (json!({"scope": "", "ips": null, "count": 0}), "1", false),
            (json!({"scope": "all_seed_peers"}), "1", true),
            (json!({"scope": "all_peers"}), "all", false),
            (json!({"scope": "all_peers", "percentage": 25}), "3", false),
            (
                json!({"scope": "all_seed_peers", "percentage": 25, "count": 7}),
                "7",
                false,
            ),
            (
                json!({"count": 7, "ips": ["10.0.0.1", "10.0.0.2"]}),
                "10.0.0.1,10.0.0.2",
                false,
            ),
        ] {
            let job = serde_json::from_value::<Arguments>(arguments)
                .unwrap()
                .into_job(10)
                .unwrap();
            assert_eq!(
                (job.hosts.as_deref(), job.every_zone),
                (Some(hosts), every_zone)
            );
        }
    }
}
