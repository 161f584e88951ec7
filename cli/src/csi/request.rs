//! Turns a volume's attributes and Secret into a request to the daemon, and a failure into words for the pod's author.

use std::path::Path;

use dfnode_cluster::Error;
use dfnode_cluster::volumes::PrepareVolume;
use dfnode_credentials::{apply_secret, secret_keys};
use dfnode_node::get::{Fetch, GetError};
use url::Url;

use super::grpc::{Code, Status};
use super::messages::NodePublishVolumeRequest;
use crate::args::CsiArgs;

const ATTRIBUTES: [&str; 3] = ["source", "include", "exclude"];
/// The prefix of the attributes that the kubelet adds.
const KUBELETS: &str = "csi.storage.k8s.io/";
/// The limit on an attribute. The daemon has a copy of the source for each file.
const MAX_ATTRIBUTE_BYTES: usize = 4096;
/// The limit on a credential and its server, for the same reason.
const MAX_SOURCE_BYTES: usize = 16 * 1024;

pub(super) async fn read(
    args: &CsiArgs,
    call: &NodePublishVolumeRequest,
    mount_point: &Path,
) -> Result<PrepareVolume, Status> {
    let attributes = &call.volume_context;
    for (name, value) in attributes.iter().filter(|it| !it.0.starts_with(KUBELETS)) {
        if !ATTRIBUTES.contains(&name.as_str()) {
            return Err(Status::invalid(format!(
                "volumeAttributes has `{name}`, but takes only `source`, `include` and `exclude`"
            )));
        }
        if value.len() > MAX_ATTRIBUTE_BYTES {
            let what = format!("`{name}` may have at most {MAX_ATTRIBUTE_BYTES} bytes");
            return Err(Status::invalid(what));
        }
    }
    let attribute = |name: &str| attributes.get(name).map_or("", |it| it.trim());
    let url = attribute("source").parse().ok();
    let url = url.filter(Url::has_authority).ok_or_else(|| {
        Status::invalid(
            "volumeAttributes needs a `source` such as hf://OWNER/MODEL, s3://BUCKET/FOLDER/ or dfnode://NAME; an image cannot be mounted",
        )
    })?;
    let applied = apply_secret(&url, &call.secrets).await;
    let source = match applied.map_err(Status::invalid)? {
        (url, Some(auth)) => Fetch::new(url).with_auth(auth),
        (url, None) => Fetch::new(url),
    };
    if serde_json::to_vec(&source).is_ok_and(|it| it.len() > MAX_SOURCE_BYTES) {
        return Err(Status::invalid("a value in the Secret is too long"));
    }
    let patterns = |name| {
        // A comma between braces belongs to its pattern.
        let mut depth = 0_usize;
        let separates = move |sign: char| {
            depth = (depth + usize::from(sign == '{')).saturating_sub(usize::from(sign == '}'));
            sign == ',' && depth == 0
        };
        let all = attribute(name).split(separates).map(str::trim);
        all.filter(|it| !it.is_empty()).map(str::to_owned).collect()
    };
    Ok(PrepareVolume {
        mount_point: mount_point.to_owned(),
        source,
        include: patterns("include"),
        exclude: patterns("exclude"),
        upstreams: args.upstream.clone(),
        shares: args.share.clone(),
    })
}

/// The pod's namespace and name, for the log.
pub(super) fn pod_of(call: &NodePublishVolumeRequest) -> String {
    let part = |name| call.volume_context.get(&format!("{KUBELETS}pod.{name}"));
    ["namespace", "name"]
        .map(|name| part(name).map_or("?", String::as_str))
        .join("/")
}

pub(super) fn explain(error: &Error, source: &Fetch) -> Status {
    let code = match error {
        Error::Source(_, GetError::SourceRefused { .. }) => {
            let keys = secret_keys(&source.url);
            let advice = if source.auth().is_some() {
                format!("check {keys} in the volume's Secret, and the right to read this")
            } else {
                format!("the volume needs a nodePublishSecretRef to a Secret with {keys}")
            };
            return Status(Code::PermissionDenied, format!("{error}; {advice}"));
        }
        Error::Source(name, GetError::NoSource) => {
            let what = format!("{name}: no reachable host has it, and no source can be asked");
            return Status(Code::Unavailable, what);
        }
        Error::Invalid(_) | Error::Source(_, GetError::Usage { .. }) => Code::InvalidArgument,
        Error::NotFound(_) | Error::Source(_, GetError::NotFound) => Code::NotFound,
        Error::Unauthenticated(_)
        | Error::Forbidden(_)
        | Error::Source(_, GetError::Cluster { .. }) => Code::PermissionDenied,
        Error::Source(..) | Error::Failed(_) => Code::Unavailable,
    };
    Status(code, error.to_string())
}
