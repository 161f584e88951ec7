//! What a user's name means as a block: its rule, further rules for the same content, and what stays possible.

use dfnode_api::policy::{block_rule, web_urls};
use dfnode_content::Target;
use dfnode_content::image::ImageName;
use dfnode_source::hubs::is_hash;
use dfnode_source::shared_image_names::shown;
use dfnode_tracker::Digest;

use crate::entries::block::at_source;
use crate::error::Error;
use crate::record::removals::Outcome;

/// What is to be blocked.
pub(super) struct Scope {
    /// It has a form that every release with blocks obeys.
    pub(super) rule: String,
    /// A host and a bare digest have none.
    pub(super) target: Option<Target>,
}

impl Scope {
    /// `NAME` and `NAME:NUMBER` are hosts, although they could be images too.
    pub(super) fn of(text: &str) -> Result<Self, Error> {
        let (text, plain) = (text.trim(), block_rule(text));
        let is_bare = plain.is_ok() && !text.contains(['/', '@']) || text.starts_with("sha256:");
        let target = text.parse().ok().filter(|_| !is_bare);
        let image = target.as_ref().and_then(|_| text.parse::<ImageName>().ok());
        let rule = match (&image, &target) {
            // An image without a tag is ambiguous: the user may mean a URL without its scheme, or all tags.
            (Some(image), _)
                if !text.ends_with(&format!(":{}", image.reference()))
                    && image.digest().is_none()
                    && !text.contains("://") =>
            {
                let all = match &target {
                    Some(Target::Share(url)) => url.join(".").ok(),
                    Some(_) | None => image.url().and_then(|it| it.join("..").ok()),
                };
                let all = all.map_or_default(String::from);
                Err(format!(
                    "write {image} for that tag, {all} for all tags, or https://{text} for a file"
                ))
            }
            (Some(image), Some(Target::Share(url))) => {
                let by_tag = || block_rule(url.as_str());
                image.digest().map_or_else(by_tag, |it| Ok(it.to_string()))
            }
            (Some(image), _) if !text.starts_with("http://") && !text.starts_with("https://") => {
                let by_tag = || block_rule(image.url().as_ref().map_or(text, url::Url::as_str));
                image.digest().map_or_else(by_tag, |it| Ok(it.to_string()))
            }
            (_, Some(Target::Model(_))) => plain.map(|it| format!("{}/", it.trim_end_matches('/'))),
            _ => plain,
        };
        Ok(Self {
            rule: rule.map_err(Error::Invalid)?,
            target,
        })
    }

    /// The image at Docker Hub that has the same name as the host.
    pub(super) fn namesake(&self) -> Option<ImageName> {
        let is_short = !self.rule.contains(['/', '.', '[']) && self.rule.parse::<Digest>().is_err();
        self.rule.parse().ok().filter(|_| is_short)
    }

    /// Refuses a host's name if one of the `cached` URLs belongs to the image of that name.
    pub(super) fn check_unambiguous<'a>(
        &self,
        mut cached: impl Iterator<Item = &'a str>,
    ) -> Result<(), Error> {
        let rule = &self.rule;
        let (host, port) = rule.split_at(rule.find(':').unwrap_or(rule.len()));
        let number = port.trim_start_matches(':').parse::<u16>();
        let is_server = host == "localhost" || matches!(number, Ok(80 | 443 | 1024..));
        let folder = self.namesake().and_then(|it| it.url()?.join("..").ok());
        let is_known = folder.is_some_and(|it| cached.any(|url| url.starts_with(it.as_str())));
        match self.namesake() {
            Some(image) if is_known && !is_server => Err(Error::Invalid(format!(
                "{rule} can be an image or a server; write {image} for the image, or `{host}.{port}` for the server"
            ))),
            Some(_) | None => Ok(()),
        }
    }

    /// The web URLs of a store's object or folder, if its name has the endpoint.
    pub(super) fn web_rules(&self) -> Vec<String> {
        let url = self.in_store().map_or_default(web_urls);
        url.iter()
            .filter_map(|it| block_rule(it.as_str()).ok())
            .collect()
    }

    fn in_store(&self) -> Option<&url::Url> {
        let target = self.target.as_ref().filter(|it| it.place().is_none())?;
        target
            .url()
            .filter(|url| ["s3", "gs", "abs", "oss", "cos", "obs"].contains(&url.scheme()))
    }

    /// The further rules for the versions and endpoints that a host has reported. That host has no role, so each rule
    /// stays within the blocked repository or bucket.
    pub(super) fn further_rules(&self, known: &Outcome) -> Vec<String> {
        let (versions, mut urls) = (known.versions.iter(), Vec::new());
        if let Some(Target::Image(image)) = &self.target {
            let others =
                versions.filter(|it| *it != image.reference() && it.parse::<Digest>().is_ok());
            urls.extend(others.filter_map(|it| image.at(it).url()));
        } else if let Some((front, path)) = self.around_revision() {
            let commits = versions.filter(|it| is_hash(it));
            urls.extend(
                commits.filter_map(|it| format!("{front}@{it}/{path}").parse::<url::Url>().ok()),
            );
        } else if let Some(url) = self.in_store() {
            urls.extend(
                known
                    .sources
                    .iter()
                    .flat_map(|it| web_urls(&at_source(url.clone(), it))),
            );
        }
        urls.iter()
            .filter_map(|it| block_rule(it.as_str()).ok())
            .collect()
    }

    /// The repository and the path, if the rule names a hub's branch or tag.
    fn around_revision(&self) -> Option<(&str, &str)> {
        let place = self
            .target
            .as_ref()?
            .place()
            .filter(|it| !is_hash(&it.revision))?;
        let (front, rest) = self.rule.split_once('@')?;
        let rest = rest.strip_prefix(&place.revision).unwrap_or(rest);
        front
            .ends_with(&place.repository)
            .then_some((front, rest.split_once('/')?.1))
    }

    /// What the block covers besides its rule, and what it cannot prevent.
    pub(super) fn notes(&self, also: &[String]) -> Vec<String> {
        let name = |rule: &String| {
            rule.parse::<ImageName>()
                .map_or_else(|_| rule.clone(), |it| it.to_string())
        };
        let mut notes: Vec<_> = also
            .iter()
            .map(|it| format!("the block also covers {}", name(it)))
            .collect();
        let is_host = !self.rule.contains('/') && self.rule.parse::<Digest>().is_err();
        let is_tag = matches!(&self.target, Some(Target::Image(image)) if image.digest().is_none());
        if let Some(image) = self.namesake() {
            notes.push(format!("if you meant the image, block {image}"));
        }
        if also.is_empty() && (is_tag || self.around_revision().is_some()) {
            notes.push("dfnode does not know this name's digest or commit, so clients can still download the content by digest or commit; block the digest or commit too".to_owned());
        }
        if let Some(place) = self.target.as_ref().and_then(Target::place) {
            if !place.has_owner() {
                let name = &place.repository;
                notes.push(format!("it covers all that an owner called {name} has, and the model of that name; block the model's full name too unless that is shown above"));
            } else if !self.rule.contains('@') {
                notes.push("it covers every revision; MODEL@REVISION names one".to_owned());
            }
        } else if self.rule.starts_with("http://") && !is_tag {
            notes.push("it covers the same URL with https too".to_owned());
        }
        if self.in_store().is_some() {
            notes.push("its web URL is refused only at the vendor, at the proxy's stores and at any server that is named above".to_owned());
        }
        notes.push(match &self.target {
            Some(Target::Image(_)) => "a container engine can still run the image if it already has a copy or falls back to the registry; delete the image from the engines and the registry too. Its layers are not blocked, because other images may use them",
            Some(Target::Share(url)) if shown(url.as_str()) != url.as_str() => "a container engine can still run a copy that it already has",
            Some(Target::Share(_)) => "dfnode cannot remove the shared original, or the copies that users have downloaded",
            None if !is_host => "the content can still be downloaded if the download does not show this digest, or if a container engine falls back to the registry. dfnode does not delete the copies that users and engines already have",
            Some(_) | None => "clients and container engines can still reach the source directly, through a tunnel or by another name. dfnode does not delete the copies that they already have",
        }.to_owned());
        notes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_known_image_is_no_server() {
        let cached = "alpine:2".parse::<ImageName>().unwrap().url().unwrap();
        let check = |text: &str| {
            Scope::of(text)
                .unwrap()
                .check_unambiguous(std::iter::once(cached.as_str()))
        };
        for (unclear, server) in [("alpine", "alpine."), ("alpine:3", "alpine.:3")] {
            assert!(check(unclear).unwrap_err().to_string().contains(server));
            assert!(check(server).is_ok());
            assert!(dfnode_api::policy::is_same_rule(unclear, server));
        }
        for clear in [
            "minio",
            "minio:81",
            "alpine:9000",
            "localhost",
            "[::1]:81",
            "alpine:3.19",
        ] {
            assert!(check(clear).is_ok(), "{clear}");
        }
    }

    #[test]
    fn every_name_has_a_released_rule() {
        let digest = Digest::Sha256([1; 32]).to_string();
        for (text, rule) in [
            ("h:8443", "h:8443"),
            ("alpine", "alpine"),
            (
                "alpine:3.19",
                "https://registry-1.docker.io/v2/library/alpine/manifests/3.19",
            ),
            ("oci://r.lan/a:1", "https://r.lan/v2/a/manifests/1"),
            (&format!("docker://r.lan/a@{digest}"), &digest),
            ("hf://a/b", "hf://a/b/"),
            ("hf://a/b@v1/c", "hf://a/b@v1/c"),
            ("s3://b/key", "s3://b/key"),
        ] {
            assert_eq!(Scope::of(text).unwrap().rule, rule);
        }
        for unclear in ["sha256:abc", "files.example/leaked.tar"] {
            assert!(Scope::of(unclear).is_err(), "{unclear}");
        }
    }
}
