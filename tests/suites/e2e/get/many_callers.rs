//! Thousands of callers of one node at once.
//!
//! As many processes would need a larger machine. So this test binary starts itself on the host once for each user,
//! with [`CALL`] set: the helper process [`callers_process`] acts as the callers.

use std::env;
use std::path::Path;

use dfnode_node::control::Client;
use dfnode_node::get::{GetEvent, GetRequest};
use dfnode_tests::helper_process;
use dfnode_tests::lab::{Job, run_all, share_turn};
use dfnode_tests::shared_host::{DAEMON, SharedHost};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The environment variable that starts the callers: `COUNT URL`.
const CALL: &str = "DFNODE_E2E_CALL";
const CALLERS: usize = 2000;
/// The number of real `dfnode get` processes that run at the same time.
const PROGRAMS: usize = 24;
const SIZE: u64 = 300_000;

#[test]
fn thousands_of_callers_at_once_all_succeed() {
    let Some(_turn) = share_turn(&["useradd"]) else {
        return;
    };
    let host = SharedHost::new();
    let this = env::current_exe().unwrap();
    let install = format!(
        "touch /usr/local/bin/callers; mount --bind {} /usr/local/bin/callers",
        this.display()
    );
    host.ask("root", &install);
    let run = "bash -c 'ulimit -Sn 1024; exec dfnode run --no-mdns'";
    let daemon = host.start("root", run, DAEMON);
    for user in ["alice", "root"] {
        // The source delays its response by three seconds, so that all callers overlap.
        let url = host.source.url(&format!("ttfb?size={SIZE}&user={user}"));
        let arguments = helper_process::arguments("get::many_callers::callers_process").join(" ");
        let callers = format!("{CALL}='{CALLERS} {url}' callers {arguments}");
        let programs = (0..PROGRAMS).map(|number| format!("dfnode get '{url}' -o {number}"));
        let scripts = programs.chain([callers]);
        let jobs = scripts.map(|script| Job::new(host.shell(user, &script)));
        let all = run_all(jobs.collect());
        for done in &all {
            assert_eq!(done.code, Some(0), "{user}: {done:#?}\n{}", daemon.log());
        }
    }
}

#[test]
#[ignore = "helper process that other tests start"]
fn callers_process() {
    let Ok(parameters) = env::var(CALL) else {
        return;
    };
    let (count, url) = parameters.split_once(' ').unwrap();
    // Each caller needs two descriptors: a socket and the cache file.
    let most = getrlimit(Resource::Nofile).maximum;
    let limit = Rlimit {
        current: most,
        maximum: most,
    };
    setrlimit(Resource::Nofile, limit).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let failed: Vec<String> = runtime.block_on(async {
        let calls = (0..count.parse().unwrap()).map(|_| tokio::spawn(call(url.to_owned())));
        let mut failed = Vec::new();
        for call in calls.collect::<Vec<_>>() {
            failed.extend(call.await.unwrap().err());
        }
        failed
    });
    assert!(failed.is_empty(), "{}: {:?}", failed.len(), failed[0]);
}

/// Downloads as `dfnode get` does, but does not retry.
async fn call(url: String) -> Result<(), String> {
    let connected = Client::connect(Path::new(DAEMON)).await;
    let client = connected.map_err(|error| format!("connect: {error:?}"))?;
    let begun = client.get(GetRequest::new(url.parse().unwrap())).await;
    let mut download = begun.map_err(|error| format!("get: {error:?}"))?;
    let mut file = None;
    loop {
        match download.next().await {
            Some(Ok(GetEvent::Started(started))) => file = Some(started.file),
            Some(Ok(GetEvent::Done(summary))) if summary.bytes == SIZE && file.is_some() => {
                return Ok(());
            }
            Some(Ok(GetEvent::Progress(_))) => {}
            other => return Err(format!("{other:?}")),
        }
    }
}
