//! Answers the kubelet's calls, and releases the volumes that the kubelet has forgotten.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use dfnode_cluster::volumes::{ListVolumes, PrepareVolume, ReleaseVolume, VolumeState};
use dfnode_node::ops::Operation;
use hyper::body::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::grpc::{Code, Reply, Status};
use super::messages::{
    GetPluginInfoResponse, NodeGetInfoResponse, NodePublishVolumeRequest,
    NodeUnpublishVolumeRequest, PluginInfo, RegistrationStatus,
};
use super::mounts::{self, MountState};
use super::request;
use crate::args::CsiArgs;
use crate::client;
use crate::find_node::DataDir;

const SWEEP_PERIOD: Duration = Duration::from_secs(10);
/// How long a volume is kept whose mount point has lost its mount. After a reboot, the kubelet may ask for it again.
const UNMOUNTED_GRACE: Duration = Duration::from_mins(1);
/// How long a call waits for a daemon that may be starting. The kubelet doubles its pause after each failure.
const START_TIMEOUT: Duration = Duration::from_secs(10);
const START_POLL: Duration = Duration::from_millis(200);
/// How long the end of a pod waits for the daemon.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Driver {
    args: CsiArgs,
    /// The mount points that are being changed.
    busy: Mutex<BTreeSet<PathBuf>>,
}

/// The exclusive right to change a mount point.
struct MountLock<'a> {
    driver: &'a Driver,
    path: PathBuf,
}

impl Drop for MountLock<'_> {
    fn drop(&mut self) {
        self.driver.busy.lock().remove(&self.path);
    }
}

impl Driver {
    pub(super) fn new(args: CsiArgs) -> Self {
        let busy = Mutex::default();
        Self { args, busy }
    }

    pub(super) async fn answer(self: Arc<Self>, method: String, body: Bytes) -> Reply {
        let name = self.args.name.clone();
        match &*method {
            "/pluginregistration.Registration/GetInfo" => {
                let info = PluginInfo {
                    kind: "CSIPlugin".to_owned(),
                    name,
                    supported_versions: vec!["1.0.0".to_owned()],
                };
                return Ok(info.encode_to_vec());
            }
            "/pluginregistration.Registration/NotifyRegistrationStatus" => {
                let status = RegistrationStatus::decode(body)?;
                if status.plugin_registered {
                    info!("the kubelet has registered the driver");
                } else {
                    warn!("the kubelet cannot register the driver: {}", status.error);
                }
            }
            "/csi.v1.Identity/GetPluginInfo" => {
                let info = GetPluginInfoResponse {
                    name,
                    vendor_version: env!("CARGO_PKG_VERSION").to_owned(),
                };
                return Ok(info.encode_to_vec());
            }
            "/csi.v1.Node/NodeGetInfo" => {
                let of_host = || rustix::system::uname().nodename().to_string_lossy().into();
                let node_id = self.args.node_name.clone().unwrap_or_else(of_host);
                return Ok(NodeGetInfoResponse { node_id }.encode_to_vec());
            }
            "/csi.v1.Identity/GetPluginCapabilities"
            | "/csi.v1.Identity/Probe"
            | "/csi.v1.Node/NodeGetCapabilities" => {}
            "/csi.v1.Node/NodePublishVolume" => {
                let call = NodePublishVolumeRequest::decode(body)?;
                let (outcome, pod) = (Box::pin(self.publish(&call)).await, request::pod_of(&call));
                // The cause may quote a private name, so only the pod's events have it.
                match &outcome {
                    Ok(()) => info!(pod, path = call.target_path, "a volume is mounted"),
                    Err(Status(code, _)) => {
                        info!(pod, ?code, "a volume is not ready; see the pod's events");
                    }
                }
                outcome?;
            }
            "/csi.v1.Node/NodeUnpublishVolume" => {
                let call = NodeUnpublishVolumeRequest::decode(body)?;
                self.remove(self.claim(call.target_path.as_ref())?).await?;
            }
            _ => {
                let what = format!("the driver has no {method}");
                return Err(Status(Code::Unimplemented, what));
            }
        }
        Ok(Vec::new())
    }

    fn claim(&self, path: &Path) -> Result<MountLock<'_>, Status> {
        let pods = self.args.kubelet_dir.join("pods");
        let above = |levels| path.ancestors().nth(levels);
        let is_below = above(5) == Some(pods.as_path())
            && above(2).is_some_and(|it| it.ends_with("volumes/kubernetes.io~csi"));
        if !is_below || path.components().any(|it| it == Component::ParentDir) {
            return Err(Status::invalid(format!(
                "{} is no CSI volume in {}; correct the driver's --kubelet-dir (in the chart, volumes.kubeletDir)",
                path.display(),
                pods.display()
            )));
        }
        let path: PathBuf = path.components().collect();
        if !self.busy.lock().insert(path.clone()) {
            let what = "an earlier call for this volume is still running";
            return Err(Status(Code::Aborted, what.to_owned()));
        }
        Ok(MountLock { driver: self, path })
    }

    async fn publish(&self, call: &NodePublishVolumeRequest) -> Result<(), Status> {
        let claim = self.claim(call.target_path.as_ref())?;
        let path = &claim.path;
        // A restarted kubelet asks again for the volumes of running pods.
        if mounts::state(path).map_err(failed("open", path))? == MountState::Mounted {
            return Ok(());
        }
        let request = request::read(&self.args, call, path).await?;
        let (data, tree) = self.prepare(&request).await?;
        let mounted = match fs::create_dir(path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => mounts::mount(data.folder(), &tree, path),
        };
        mounted.map_err(failed("mount an overlay at", path))
    }

    /// Returns the data folder and the name of the tree.
    async fn prepare(&self, request: &PrepareVolume) -> Result<(DataDir, String), Status> {
        let give_up = Instant::now() + START_TIMEOUT;
        while Instant::now() < give_up && Box::pin(client::node(&self.args.data_dir)).await.is_err()
        {
            sleep(START_POLL).await;
        }
        match self.ask(request).await? {
            (data, VolumeState::Ready(tree)) => Ok((data, tree)),
            (_, VolumeState::Failed(error)) => Err(request::explain(&error, &request.source)),
            (_, VolumeState::Downloading(progress)) => Err(Status(
                Code::Aborted,
                format!("still downloading: {progress}; the pod starts when that is done"),
            )),
        }
    }

    /// Unmounts and releases a volume. This succeeds even if the daemon does not answer, because a pod must be able to
    /// end without it. A later sweep then tells the daemon.
    async fn remove(&self, claim: MountLock<'_>) -> Result<(), Status> {
        let mount_point = claim.path.clone();
        mounts::remove(&mount_point).map_err(failed("remove", &mount_point))?;
        let request = ReleaseVolume { mount_point };
        let outcome = timeout(RELEASE_TIMEOUT, self.ask(&request)).await;
        let is_released = matches!(outcome, Ok(Ok(_)));
        info!(path = %claim.path.display(), is_released, "a volume is unmounted");
        Ok(())
    }

    async fn ask<O: Operation>(&self, request: &O) -> Result<(DataDir, O::Reply), Status> {
        let silent = || {
            let what = "dfnode's node on this host does not answer; if that lasts, see its log";
            Status(Code::Unavailable, what.to_owned())
        };
        let found = Box::pin(client::node(&self.args.data_dir)).await;
        let (data, mut client) = found.map_err(|_| silent())?;
        let reply = client.call(request).await.map_err(|_| silent())?;
        let reply = reply.map_err(|error| Status(Code::Unavailable, error.message))?;
        Ok((data, reply))
    }

    /// Ends the volumes that are not mounted. The kubelet may never mention a pod that went while its host was down.
    pub(super) async fn keep_sweeping(&self) {
        let mut unmounted = BTreeMap::new();
        loop {
            let earlier = std::mem::take(&mut unmounted);
            let listed = self.ask(&ListVolumes {}).await;
            for path in listed.map_or_default(|(_, all)| all) {
                let Ok(claim) = self.claim(&path) else {
                    continue;
                };
                let since = earlier.get(&path).copied().unwrap_or_else(Instant::now);
                match mounts::state(&path) {
                    Ok(MountState::Mounted) | Err(_) => {}
                    Ok(MountState::Unmounted) if since.elapsed() < UNMOUNTED_GRACE => {
                        unmounted.insert(path, since);
                    }
                    Ok(MountState::Unmounted | MountState::Absent) => {
                        if let Err(Status(_, why)) = self.remove(claim).await {
                            warn!(why, "cannot remove a volume that is no longer mounted");
                        }
                    }
                }
            }
            sleep(SWEEP_PERIOD).await;
        }
    }
}

fn failed(verb: &str, path: &Path) -> impl FnOnce(io::Error) -> Status + use<> {
    let what = format!("cannot {verb} {}", path.display());
    move |error| Status(Code::Unavailable, format!("{what}: {error}"))
}
