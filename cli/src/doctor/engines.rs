//! Checks each container engine: its configuration, and a real pull.

use std::io;
use std::path::Path;

use dfnode_engines::engine::{self, Engine, Mode};
use dfnode_engines::inspect::{self, EngineReport, HostInspector};
use dfnode_engines::test_pull::{PullMethod, PullOutcome};
use dfnode_proxy::{TEST_REGISTRY, test_image_name};
use futures::future::join_all;

use super::node::ExaminedNode;
use super::report::Check;
use crate::args::DoctorArgs;

/// Reads the configuration of this host's engines, or of those under `root`.
pub(super) fn find(
    subject: &ExaminedNode,
    args: &DoctorArgs,
    root: Option<&Path>,
) -> Vec<EngineReport> {
    let proxy = subject.proxy().unwrap_or(super::node::DEFAULT_PROXY);
    let root = root.unwrap_or_else(|| Path::new("/"));
    let survey = HostInspector {
        hosts_dir: args.hosts_dir.clone(),
        ..crate::setup::survey(root, proxy, &subject.data)
    };
    inspect::engines(&survey, &args.skip)
}

/// Whether this system must trust the certificate authority. If no engine was found and none was skipped, it must,
/// because the authority then serves other clients.
pub(super) fn need_trust(reports: &[EngineReport], args: &DoctorArgs) -> bool {
    let needs =
        |report: &EngineReport| report.unused.is_none() && report.route != Some(Mode::Mirror);
    reports.iter().any(needs) || reports.is_empty() && args.skip.is_empty()
}

/// Checks the engines. Those under a `root` get no test pull.
pub(super) async fn check(
    subject: &ExaminedNode,
    args: &DoctorArgs,
    reports: &[EngineReport],
    root: Option<&Path>,
) -> Vec<Check> {
    if reports.is_empty() {
        return vec![none_found(args, root)];
    }
    if subject.proxy().is_none() {
        return reports.iter().map(without_proxy).collect();
    }
    let peer = match (&subject.running, root) {
        (_, Some(_)) => Err("--root only reads files"),
        (None, None) => Err("no node serves the test image"),
        (Some((status, _)), None) => Ok(status.peer.as_str()),
    };
    let install = super::proxy_ca::install_step(subject);
    let checks = join_all(
        reports
            .iter()
            .map(|report| check_engine(report, peer, &install)),
    )
    .await;
    checks.into_iter().flatten().collect()
}

fn none_found(args: &DoctorArgs, root: Option<&Path>) -> Check {
    if !args.skip.is_empty() {
        Check::ok("engines", "no container engine is left to check")
    } else if root.is_none() && std::env::var_os("KUBERNETES_SERVICE_HOST").is_some() {
        let what = "this pod cannot see its host's engines; `dfnode doctor --all` shows whose pulls come through the nodes";
        Check::note("engines", what)
    } else {
        Check::ok("engines", "no container engine is installed")
    }
}

fn without_proxy(report: &EngineReport) -> Check {
    let name = engine::name(report.engine);
    if report.route.is_none() {
        return Check::note(
            &report.name,
            "it pulls without the node, whose proxy is off",
        );
    }
    Check::fail(
        &report.name,
        "it is set up to use the node's proxy, which is off",
        format!("run the node without `--proxy off`, or run `sudo dfnode setup {name} --undo`"),
    )
}

/// `peer` is the node that serves the test image, or the reason not to pull.
async fn check_engine(
    report: &EngineReport,
    peer: Result<&str, &str>,
    install: &str,
) -> Vec<Check> {
    if let Some(why) = report.unused {
        let name = engine::name(report.engine);
        let what = format!("not checked, because {why}; to use it, run `sudo dfnode setup {name}`");
        return vec![Check::note(&report.name, what)];
    }
    let puller = puller(report).ok_or("it has no CRI socket");
    let (is_proven, pull) = match peer.and_then(|peer| Ok((peer, puller?))) {
        Ok((peer, puller)) => {
            let registry = if report.only.is_some() && report.route.is_some() {
                "docker.io"
            } else {
                TEST_REGISTRY
            };
            let image = test_image_name(registry, peer);
            let outcome = puller.test(&image).await;
            (
                matches!(outcome, PullOutcome::Pulled | PullOutcome::Left(_)),
                describe(report, &puller, &image, outcome),
            )
        }
        Err(why) => (false, untested(report, why)),
    };
    // Such an engine was started with settings that are not in its files.
    let has_other_route = is_proven && !report.has_exceptions;
    let mut checks: Vec<Check> = findings(report, install)
        .map(|check| check.noted_if(has_other_route))
        .collect();
    if is_proven || checks.is_empty() {
        checks.push(pull);
    }
    for caveat in &report.caveats {
        checks.push(Check::note(&report.name, caveat.as_str()));
    }
    checks
}

/// Returns one line for each remedy.
fn findings(report: &EngineReport, install: &str) -> impl Iterator<Item = Check> {
    let groups = report
        .findings
        .chunk_by(|one, next| one.remedy == next.remedy);
    groups.map(move |group| {
        let mut problems: Vec<&str> = group
            .iter()
            .map(|finding| finding.problem.as_str())
            .collect();
        problems.dedup();
        let step = group[0].remedy.replace(inspect::INSTALL_AUTHORITY, install);
        Check::fail(&report.name, problems.join("; "), step)
    })
}

fn puller(report: &EngineReport) -> Option<PullMethod> {
    Some(match report.engine {
        Engine::Docker | Engine::Podman => PullMethod::Program(engine::name(report.engine)),
        Engine::Containerd if !report.has_cri => PullMethod::Ctr {
            socket: report.socket.clone()?,
            hosts_dir: report.hosts_dir.clone()?,
        },
        Engine::Containerd | Engine::Crio => PullMethod::Cri(report.socket.clone()?),
    })
}

fn describe(
    report: &EngineReport,
    puller: &PullMethod,
    image: &str,
    outcome: PullOutcome,
) -> Check {
    let (name, pull) = (&report.name, puller.describe());
    match outcome {
        PullOutcome::Pulled => {
            let limit = report
                .only
                .map(|only| format!(", which mirrors only {only}"));
            let limit = limit.unwrap_or_default();
            Check::ok(name, format!("{pull} came through the node{limit}"))
        }
        PullOutcome::Left(error) => Check::note(
            name,
            format!("{pull} came through the node, but {image} was not removed: {error}"),
        ),
        PullOutcome::Failed(error) => {
            let error = error.to_string().replace(image, "the test image");
            Check::fail(
                name,
                format!("{pull} did not come through the node: {error}"),
                remedy(report, &error),
            )
        }
        PullOutcome::Unavailable(error) => untested(report, &unavailable(&error)),
    }
}

/// The remedy for a failed pull by an engine whose files are right.
fn remedy(report: &EngineReport, error: &str) -> String {
    let restart = match report.engine {
        Engine::Podman => {
            "resolve that error, and check this user's own HTTPS_PROXY and NO_PROXY".to_owned()
        }
        Engine::Docker | Engine::Containerd | Engine::Crio => {
            format!(
                "run `systemctl daemon-reload` and restart {}, so that it loads its settings",
                report.name
            )
        }
    };
    match (error.contains("x509"), report.engine) {
        (true, Engine::Podman) => "run `sudo dfnode ca install`".to_owned(),
        (true, _) => format!("run `sudo dfnode ca install`, then restart {}", report.name),
        (false, _) => restart,
    }
}

fn unavailable(error: &io::Error) -> String {
    if rustix::process::geteuid().is_root() {
        format!("the engine does not respond ({error})")
    } else {
        format!("this user cannot use the engine ({error}); try `sudo dfnode doctor`")
    }
}

fn untested(report: &EngineReport, why: &str) -> Check {
    let condition = report.condition.map(|what| format!(" if {what}"));
    let condition = condition.unwrap_or_default();
    Check::note(
        &report.name,
        format!("its files lead to the node{condition}, but no pull was tested: {why}"),
    )
}
