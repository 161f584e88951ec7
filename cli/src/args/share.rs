//! Arguments of `dfnode share`.

use std::path::PathBuf;

use clap::Args;
use dfnode_cluster::shares::{KEPT_VERSIONS, MAX_REPLICAS};
use dfnode_content::image::ImageName;
use dfnode_daemon::settings::DurationValue;
use dfnode_source::share::{Name, Target, VersionLabel};
use dfnode_source::shared_image_names::IMAGE_REGISTRY;
use glob::Pattern;

use super::SteerArgs;

/// What to share, and for how long.
#[derive(Debug, Args)]
#[command(after_help = "\
Prints an address that `get`, `preheat` and `pin` take. Every user on every
host of the cluster can list and read a share, unless it is --secret.")]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(crate) struct ShareArgs {
    /// The file or folder, or with --image also `-` for stdin. Without --copy, replace or delete its files, but do not write into them
    #[arg(value_name = "PATH")]
    pub(crate) path: PathBuf,

    /// Share the archive or OCI folder of a container image, which engines then pull as `dfnode.invalid/NAME:TAG`; needs root or an operator
    #[arg(long, value_name = "NAME:TAG", value_parser = image_name)]
    #[arg(conflicts_with_all = ["name", "label", "owner_key", "keep", "secret", "include", "exclude", "follow_links"])]
    pub(crate) image: Option<Name>,

    /// Make `dfnode://NAME` mean this version, such as `team/model`; only you on this host, its --owner-key or an operator can move it
    #[arg(long, value_name = "NAME", value_parser = plain_name)]
    pub(crate) name: Option<Name>,

    /// Make `dfnode://NAME@LABEL` mean this version, such as `step-1200`, for as long as the name keeps it
    #[arg(long, value_name = "LABEL", requires = "name")]
    pub(crate) label: Option<VersionLabel>,

    /// A secret file with which you can go on publishing under the name from any host; it is created if it is missing
    #[arg(long, value_name = "FILE", requires = "name")]
    pub(crate) owner_key: Option<PathBuf>,

    /// Keep this many copies on other hosts, so that it outlasts this one [default: as for the name's last version, or 0; for an image, 2]
    #[arg(long, value_name = "COUNT", value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(..=MAX_REPLICAS as u64))]
    pub(crate) replicas: Option<usize>,

    /// Keep this many versions of the name, from 1 to 3 [default: as for the name's last version, or 3]
    #[arg(long, value_name = "COUNT", requires = "name", value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..=KEPT_VERSIONS as u64))]
    pub(crate) keep: Option<usize>,

    /// How long the share lasts [default: 7d, or for an image as long as `share-limit` allows]
    #[arg(long, value_name = "DURATION")]
    pub(crate) ttl: Option<DurationValue>,

    /// Wait until the other hosts have written the replicas to disk
    #[arg(long)]
    pub(crate) wait: bool,

    /// Give it an address that is listed nowhere, and must be known to read it
    #[arg(long, conflicts_with = "name")]
    pub(crate) secret: bool,

    /// Copy it into the cache, so that you can write into its files again
    #[arg(long)]
    pub(crate) copy: bool,

    /// Of a folder, share only the paths that match, such as `*.safetensors`; can be repeated
    #[arg(long, value_name = "GLOB", value_parser = crate::value_parsers::pattern)]
    pub(crate) include: Vec<Pattern>,

    /// Of a folder, leave out the paths that match: `NAME` at every depth, `./NAME` only at the top; can be repeated
    #[arg(long, value_name = "GLOB", value_parser = dfnode_content::Selection::pattern)]
    pub(crate) exclude: Vec<Pattern>,

    /// For a link that leads out of the folder, share the file that it points to
    #[arg(short = 'L', long)]
    pub(crate) follow_links: bool,

    #[command(flatten)]
    pub(crate) common: SteerArgs,
}

fn plain_name(text: &str) -> Result<Name, String> {
    let name = text.parse::<Name>()?;
    let advice = || format!("names below {IMAGE_REGISTRY}/ are those of images; use --image");
    name.image().is_none().then_some(name).ok_or_else(advice)
}

/// The name of the share of an image, which may be written with its registry.
fn image_name(text: &str) -> Result<Name, String> {
    let prefix = format!("{IMAGE_REGISTRY}/");
    let full = format!("{prefix}{}", text.strip_prefix(&prefix).unwrap_or(text));
    let image = full.parse::<ImageName>().ok();
    match image.and_then(|it| it.share()).transpose()? {
        Some(Target::Name(name)) => Ok(name),
        Some(_) | None => {
            Err("write a name in lower case, without a port or a digest, such as team/app:1".into())
        }
    }
}
