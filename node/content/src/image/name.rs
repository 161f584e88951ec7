//! Images as users name them.

use std::fmt;
use std::str::FromStr;

use dfnode_http::origin::Origin;
use dfnode_source::share;
use dfnode_source::shared_image_names::IMAGE_REGISTRY;
use dfnode_tracker::Digest;
use url::Url;

use crate::registry::ContentPath;

/// The name of Docker Hub in images and logins.
pub const DOCKER_HUB: &str = "docker.io";
const DOCKER_HUB_HOST: &str = "registry-1.docker.io";

/// An image: `[HOST/]NAME[:TAG][@DIGEST]`, or the URL of its manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageName {
    pub(super) origin: Origin,
    /// The path up to `/manifests`.
    pub(super) folder: String,
    pub(super) reference: String,
}

/// The text names no image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "an image is written [HOST/]NAME[:TAG][@sha256:HEX] in lower case, and a URL begins with its scheme"
)]
pub struct ParseImageError;

impl ImageName {
    /// The registry's host and any port, as docker's logins name it.
    pub fn registry(&self) -> String {
        let host = self.origin.authority.to_string();
        let default = format!(":{}", self.origin.scheme.port());
        match host.strip_suffix(&default).unwrap_or(&host) {
            DOCKER_HUB_HOST => DOCKER_HUB.to_owned(),
            host => host.to_owned(),
        }
    }

    /// The URL of its manifest.
    pub fn url(&self) -> Option<Url> {
        let (folder, reference) = (&self.folder, &self.reference);
        self.origin.url(&format!("{folder}/manifests/{reference}"))
    }

    /// `REGISTRY/REPOSITORY`.
    pub fn repository(&self) -> String {
        format!(
            "{}{}",
            self.registry(),
            self.folder.replacen("/v2/", "/", 1)
        )
    }

    /// Its tag or digest.
    pub fn reference(&self) -> &str {
        &self.reference
    }

    /// Its digest, unless it is named by a tag.
    pub fn digest(&self) -> Option<Digest> {
        self.reference
            .contains(':')
            .then(|| self.reference.parse().ok())?
    }

    /// The share that it means, if it is in the registry of shared images. The error is for the user.
    pub fn share(&self) -> Option<Result<share::Target, String>> {
        let host = self.origin.authority.host().trim_end_matches('.');
        let repository = self.folder.strip_prefix("/v2/");
        let repository = repository.filter(|_| host == IMAGE_REGISTRY)?;
        Some(share::Target::of_image(repository, &self.reference))
    }

    /// Another tag or digest of its repository.
    #[must_use]
    pub fn at(&self, reference: &str) -> Self {
        Self {
            reference: reference.to_owned(),
            ..self.clone()
        }
    }

    /// The manifest or blob that `url` names by its digest, and whether it is a manifest.
    pub fn of_part(url: &Url) -> Option<(Self, bool)> {
        let path = ContentPath::of(url.path()).filter(|path| !path.is_tag())?;
        let name = Self {
            origin: Origin::of_url(url)?,
            folder: format!("{}/v2/{}", path.prefix, path.repository),
            reference: path.reference.to_owned(),
        };
        Some((name, path.is_manifest))
    }

    pub(crate) fn of_url(url: &Url) -> Option<Self> {
        let path = ContentPath::of(url.path()).filter(|path| path.is_manifest)?;
        let is_plain = url.query().is_none() && url.username().is_empty();
        Some(Self {
            origin: Origin::of_url(url).filter(|_| is_plain)?,
            folder: format!("{}/v2/{}", path.prefix, path.repository),
            reference: path.reference.to_owned(),
        })
    }

    fn of_reference(text: &str) -> Option<Self> {
        let (name, digest) = text
            .split_once('@')
            .map_or((text, None), |(name, digest)| (name, Some(digest)));
        let (name, tag) = match name.rsplit_once(':') {
            Some((name, tag)) if !tag.contains('/') => (name, tag),
            _ => (name, "latest"),
        };
        let (host, repository) = match name.split_once('/') {
            Some((host, rest)) if host.contains(['.', ':']) || host == "localhost" => (host, rest),
            _ => (DOCKER_HUB, name),
        };
        let is_hub = [DOCKER_HUB, "index.docker.io", DOCKER_HUB_HOST].contains(&host);
        let library = if is_hub && !repository.contains('/') {
            "library/"
        } else {
            ""
        };
        let host = if is_hub { DOCKER_HUB_HOST } else { host };
        // Engines speak plain HTTP to these.
        let is_local = ["localhost", "127.0.0.1"].contains(&host.split(':').next()?);
        let scheme = if is_local { "http" } else { "https" };
        let path = format!(
            "/v2/{library}{repository}/manifests/{}",
            digest.unwrap_or(tag)
        );
        let url: Url = format!("{scheme}://{host}{path}").parse().ok()?;
        Self::of_url(&url).filter(|_| url.path() == path)
    }
}

impl FromStr for ImageName {
    type Err = ParseImageError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let name = match text.split_once("://") {
            None => Self::of_reference(text),
            Some(("docker" | "oci", reference)) => Self::of_reference(reference),
            Some(_) => text.parse().ok().as_ref().and_then(Self::of_url),
        };
        name.ok_or(ParseImageError)
    }
}

impl fmt::Display for ImageName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.reference.contains(':') {
            '@'
        } else {
            ':'
        };
        write!(f, "{}{separator}{}", self.repository(), self.reference)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_as_engines_read_them() {
        let digest = format!("sha256:{}", "a".repeat(64));
        for (text, shown, url) in [
            (
                "alpine",
                "docker.io/library/alpine:latest",
                "https://registry-1.docker.io/v2/library/alpine/manifests/latest",
            ),
            (
                "oci://me/app:1",
                "docker.io/me/app:1",
                "https://registry-1.docker.io/v2/me/app/manifests/1",
            ),
            (
                "r.lan:5000/a/b",
                "r.lan:5000/a/b:latest",
                "https://r.lan:5000/v2/a/b/manifests/latest",
            ),
            (
                "localhost:5000/a:1",
                "localhost:5000/a:1",
                "http://localhost:5000/v2/a/manifests/1",
            ),
            (
                "http://r.lan/v2/a/manifests/1",
                "r.lan/a:1",
                "http://r.lan/v2/a/manifests/1",
            ),
            (
                &format!("r.lan/a:1@{digest}"),
                &format!("r.lan/a@{digest}"),
                &format!("https://r.lan/v2/a/manifests/{digest}"),
            ),
        ] {
            let name: ImageName = text.parse().unwrap();
            assert_eq!(name.to_string(), shown);
            assert_eq!(name.url().unwrap().as_str(), url);
        }
    }

    #[test]
    fn other_texts_are_no_images() {
        for text in [
            "",
            "App",
            "a b",
            "./a",
            "/a",
            "r.lan/a/../b",
            "a@sha256:1",
            "a:1?x",
            "https://h/a.iso",
            "s3://b/v2/a/manifests/1",
        ] {
            assert_eq!(text.parse::<ImageName>(), Err(ParseImageError), "{text}");
        }
    }
}
