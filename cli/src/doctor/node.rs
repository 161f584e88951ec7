//! Finds the node and asks it for a checkup, or finds out why none runs.

use std::ffi::OsString;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::anyhow;
use dfnode_cluster::warning_findings::platform;
use dfnode_daemon::settings::ListenAddrOrOff;
use dfnode_engines::inspect::reachable;
use dfnode_node::checkup::Checkup;
use dfnode_node::control::{Client, ClientError};
use dfnode_node::get::{Role, Status};
use dfnode_node::ops::{Layers, ShowLayers};
use dfnode_proxy::{
    HostPulls, ListUnshared, PROXY_PORT, ShowPulls, ShowTools, ShowUsage, ToolsView, Unshared,
    Usage,
};
use dfnode_view::problems::{Problem, ProblemKind};
use indicatif::HumanDuration;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::report::{Check, list};
use crate::args::DoctorArgs;
use crate::config::{SYSTEM_DATA, Settings};
use crate::exit::ExitError;
use crate::find_node::{DataDir, SearchScope};
use crate::problems;

const TOPIC: &str = "node";
/// How long the node may take to send its status, and its proxy to accept a connection.
const TIMEOUT: Duration = Duration::from_secs(5);

fn start() -> &'static str {
    platform().choose(
        "start it: `systemctl start dfnode`, or `dfnode run`",
        "run this in the container `dfnode` of dfnode's pod, or read its log with `kubectl logs`",
    )
}

pub(super) fn restart() -> &'static str {
    platform().choose(
        "restart the node: `systemctl restart dfnode`",
        "restart dfnode's pod with `kubectl delete pod`",
    )
}

/// The node under examination.
pub(super) struct ExaminedNode {
    /// Its data folder.
    pub(super) data: PathBuf,
    /// The settings of a plain `dfnode run`. A running node may have others.
    pub(super) settings: Option<Settings>,
    /// Its responses, if it runs and has given them.
    pub(super) running: Option<(Status, Checkup)>,
    /// The problems that it has noticed by itself.
    pub(super) problems: Vec<Problem>,
    /// What went past the cluster in its proxy.
    pub(super) unshared: Vec<Unshared>,
    /// The pulls that came through its proxy.
    pub(super) pulls: Option<HostPulls>,
    /// What it offers of containerd's layers.
    pub(super) layers: Layers,
    /// How programs use its proxy, and what this user's have got through it.
    pub(super) tools: Option<(ToolsView, Usage)>,
}

impl ExaminedNode {
    /// Returns the node with the checks of its process, configuration and proxy.
    pub(super) async fn find(args: &DoctorArgs) -> (Self, Vec<Check>) {
        let (settings, mut faults) = match settings(args) {
            Ok(settings) => (Some(settings), Vec::new()),
            Err(fault) => (None, vec![fault]),
        };
        let typed = args.data_dir.data.as_deref();
        let data = typed.or_else(|| Some(&settings.as_ref()?.data));
        let mut subject = Self {
            data: data.map_or_else(|| SYSTEM_DATA.into(), PathBuf::from),
            settings,
            running: None,
            problems: Vec::new(),
            unshared: Vec::new(),
            pulls: None,
            layers: Layers::default(),
            tools: None,
        };
        // `faults` has the mistakes of the file.
        let search =
            SearchScope::of(typed, args.config.as_deref()).unwrap_or(SearchScope::Usual(None));
        let process = match search.find().await {
            Ok((data_dir, client)) => {
                subject.data = data_dir.folder().to_owned();
                subject
                    .ask(&data_dir, client)
                    .await
                    .unwrap_or_else(unanswered)
            }
            Err(missed) => {
                faults.extend(
                    subject
                        .settings
                        .iter()
                        .flat_map(dfnode_daemon::config_check::faults),
                );
                absent(missed)
            }
        };
        // A node without a proxy does not know this request, and an older one hangs up.
        if subject.running.is_some()
            && let Ok((_, mut client)) = search.find().await
            && let Ok(Ok(unshared)) = client.call(&ListUnshared::default()).await
        {
            subject.unshared = unshared;
            let pulls = client.call(&ShowPulls::default()).await;
            subject.pulls = pulls.ok().and_then(Result::ok);
            if let Ok(Ok(view)) = client.call(&ShowTools::default()).await
                && let Ok(Ok(usage)) = client.call(&ShowUsage::default()).await
            {
                subject.tools = Some((view, usage));
            }
        }
        if subject.running.is_some()
            && let Ok((_, mut client)) = search.find().await
            && let Ok(Ok(layers)) = client.call(&ShowLayers::default()).await
        {
            subject.layers = layers;
        }
        let mut checks = vec![process];
        checks.extend(faults.iter().map(configuration));
        checks.extend(subject.check_proxy().await);
        (subject, checks)
    }

    pub(super) fn has(&self, kind: ProblemKind) -> bool {
        self.problems.iter().any(|it| it.kind == kind)
    }

    pub(super) fn checkup(&self) -> Option<&Checkup> {
        self.running.as_ref().map(|(_, checkup)| checkup)
    }

    /// The address at which this host's engines reach the proxy, or `None` if it is off.
    pub(super) fn proxy(&self) -> Option<SocketAddr> {
        let configured = self
            .settings
            .as_ref()
            .and_then(|settings| settings.values.proxy);
        let addr = match (self.checkup(), configured) {
            (Some(checkup), _) => checkup.proxy.as_ref()?.addr,
            (None, Some(ListenAddrOrOff::Off)) => return None,
            (None, Some(ListenAddrOrOff::At(addr))) => addr,
            (None, None) => DEFAULT_PROXY,
        };
        Some(reachable(addr))
    }

    async fn ask(&mut self, data_dir: &DataDir, mut client: Client) -> Result<Check, ClientError> {
        let status = timeout(TIMEOUT, client.status()).await;
        let status = status.unwrap_or(Err(ClientError::Silent))?;
        if status.role == Role::Embedded {
            let what = "no daemon runs, only the temporary node of a `dfnode get`";
            return Ok(Check::fail(TOPIC, what, start()));
        }
        // This question makes the proxy notice restarted engines, which the checkup would still list as tunnelled.
        if let Ok(mut other) = Client::connect(&data_dir.socket()).await {
            let _ = timeout(TIMEOUT, other.call(&ListUnshared::default())).await;
        }
        let Some(checkup) = client.checkup().await? else {
            let what = "the node is stopping or cannot open a socket; its log says which";
            return Ok(Check::fail(TOPIC, what, restart()));
        };
        let what = format!(
            "dfnode {} has run for {} in {}, as {:.10} at {}",
            status.version,
            HumanDuration(status.uptime),
            self.data.display(),
            status.peer,
            list(&status.advertised).as_deref().unwrap_or("no address"),
        );
        self.problems = problems::of_host(data_dir, &status, &client.warnings().await?).await;
        self.running = Some((status, checkup));
        Ok(Check::ok(TOPIC, what))
    }

    async fn check_proxy(&self) -> Option<Check> {
        self.checkup()?;
        let Some(addr) = self.proxy() else {
            return Some(Check::note(
                "proxy",
                "it is off, so no engine can pull through this node",
            ));
        };
        let connected = timeout(TIMEOUT, TcpStream::connect(addr)).await;
        Some(match connected.unwrap_or_else(|late| Err(late.into())) {
            Ok(_) => Check::ok("proxy", format!("it listens on {addr}")),
            Err(error) => Check::fail(
                "proxy",
                format!("cannot connect to {addr}: {error}"),
                "allow that in this host's firewall; run a node in a container with the host's network",
            ),
        })
    }
}

/// The proxy's address unless it is configured.
pub(super) const DEFAULT_PROXY: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), PROXY_PORT);

fn unanswered(error: ClientError) -> Check {
    if matches!(error, ClientError::Refused(_)) {
        let what = "the running node is of an older release, which cannot test its cluster or serve the test image";
        return Check::fail(TOPIC, what, restart());
    }
    Check::fail(TOPIC, format!("{:#}", anyhow!(error)), restart())
}

fn absent(missed: Vec<(DataDir, ClientError)>) -> Check {
    let folders = list(
        missed
            .iter()
            .map(|(data_dir, _)| data_dir.folder().display()),
    );
    let mut missed = missed.into_iter();
    match missed.rfind(|(_, error)| !matches!(error, ClientError::Absent)) {
        Some((data_dir, error)) => Check::fail(
            TOPIC,
            format!("{}: {:#}", data_dir.socket().display(), anyhow!(error)),
            platform().choose(
                "run `sudo dfnode doctor`, or name the node's folder with --data",
                start(),
            ),
        ),
        None => Check::fail(
            TOPIC,
            format!("no node runs in {}", folders.unwrap_or_default()),
            format!(
                "{}; if it runs in another folder, name that with `--data`",
                start()
            ),
        ),
    }
}

fn configuration(fault: &ExitError) -> Check {
    let what = format!("{:#}", fault.error);
    let mut causes = fault
        .error
        .chain()
        .filter_map(|cause| cause.downcast_ref::<io::Error>());
    if causes.any(|cause| {
        cause.kind() == io::ErrorKind::PermissionDenied && cause.raw_os_error().is_some()
    }) {
        return Check::note(
            "config",
            format!("not tested: {what}; try `sudo dfnode doctor`"),
        );
    }
    Check::fail(
        "config",
        what,
        "correct this, or the node cannot start; `dfnode config check` tests it",
    )
}

fn settings(args: &DoctorArgs) -> Result<Settings, ExitError> {
    let mut words: Vec<OsString> = Vec::new();
    for (flag, value) in [("--data", &args.data_dir.data), ("--config", &args.config)] {
        words.extend(value.iter().flat_map(|value| [flag.into(), value.into()]));
    }
    Settings::of_run(words)
}
