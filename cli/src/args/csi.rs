//! The arguments of `dfnode csi`.

use std::path::PathBuf;

use clap::Args;
use dfnode_node::outbound::HostPattern;

use super::data_dir::DataDirArgs;

/// The CSI specification's limit on the name of a driver.
const MAX_NAME_BYTES: usize = 63;

/// Arguments of `dfnode csi`.
#[derive(Debug, Args)]
pub(crate) struct CsiArgs {
    /// Let volumes come from this host, on any port unless you give one; name the targets of redirects too
    #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',')]
    pub(crate) upstream: Vec<HostPattern>,

    /// Let pods mount the shares whose name or address matches, such as `team/*`
    #[arg(long, value_name = "PATTERN", value_delimiter = ',', value_parser = share)]
    pub(crate) share: Vec<String>,

    /// The name by which pods choose this driver
    #[arg(long, default_value = "csi.dfnode.io", value_parser = name)]
    pub(crate) name: String,

    /// The name of this host in Kubernetes [default: the host's name]
    #[arg(long, value_name = "NAME", env = "NODE_NAME")]
    pub(crate) node_name: Option<String>,

    /// The kubelet's folder, at the path that the kubelet uses
    #[arg(long, value_name = "DIR", default_value = "/var/lib/kubelet")]
    pub(crate) kubelet_dir: PathBuf,

    #[command(flatten)]
    pub(crate) data_dir: DataDirArgs,
}

fn share(text: &str) -> Result<String, glob::PatternError> {
    let text = text.trim_start_matches("dfnode://").trim_end_matches('/');
    glob::Pattern::new(text).map(|_| text.to_owned())
}

fn name(text: &str) -> Result<String, String> {
    let is_plain = |it: char| it.is_ascii_alphanumeric();
    let is_valid = text.len() <= MAX_NAME_BYTES
        && text.starts_with(is_plain)
        && text.ends_with(is_plain)
        && text.chars().all(|it| is_plain(it) || ".-".contains(it));
    is_valid.then(|| text.to_owned()).ok_or_else(|| {
        format!("write a domain name of up to {MAX_NAME_BYTES} characters, such as csi.dfnode.io")
    })
}
