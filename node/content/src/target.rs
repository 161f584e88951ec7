//! Anything that a user can name, with its one parser and its one printed form.

use std::fmt;
use std::str::FromStr;

use dfnode_api::policy::plain;
use dfnode_source::hubs::HubPath;
use dfnode_source::share::is_share;
use dfnode_source::{is_web, normalize};
use url::{Position, Url};

use crate::image::ImageName;

/// What a name means. It is printed without login and query, and an image in full.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// One file, which may be in a model.
    File(Url),
    /// All files below a URL.
    Folder(Url),
    /// A whole repository of a hub.
    Model(Url),
    /// A container image.
    Image(ImageName),
    /// The address or the name of a shared file, folder or image.
    Share(Url),
}

impl Target {
    /// What `url` means to a command that takes no images. With `is_recursive`, a file's URL means a folder.
    pub fn of_url(url: &Url, is_recursive: bool) -> Self {
        // Only a web server has a file at a URL that ends in `/`.
        let is_folder = (url.path().is_empty() || url.path().ends_with('/')) && !is_web(url);
        if is_share(url) {
            Self::Share(url.clone())
        } else if matches!(HubPath::of(url), Some(Ok(place)) if place.path.is_empty()) {
            Self::Model(url.clone())
        } else if is_recursive || is_folder {
            Self::Folder(url.clone())
        } else {
            Self::File(url.clone())
        }
    }

    /// Its URL, unless it is an image.
    pub const fn url(&self) -> Option<&Url> {
        match self {
            Self::File(url) | Self::Folder(url) | Self::Model(url) | Self::Share(url) => Some(url),
            Self::Image(_) => None,
        }
    }

    /// Whether its spelling names a folder of files.
    pub fn is_folder(&self) -> bool {
        match self {
            Self::Folder(_) | Self::Model(_) => true,
            Self::Share(url) => url.path().is_empty() || url.path().ends_with('/'),
            Self::File(_) | Self::Image(_) => false,
        }
    }

    /// Its place, if it is at a hub. The path of a folder ends in `/`.
    pub fn place(&self) -> Option<HubPath> {
        let mut place = HubPath::of(self.url()?)?.ok()?;
        if self.is_folder() && !place.path.is_empty() && !place.path.ends_with('/') {
            place.path.push('/');
        }
        Some(place)
    }

    /// The one spelling of its name, without an endpoint. A folder ends in `/`, and a model does not.
    pub fn key(&self) -> String {
        match self {
            Self::File(url) | Self::Model(url) => key_of_url(url),
            Self::Folder(url) => format!("{}/", key_of_url(url).trim_end_matches('/')),
            Self::Image(_) | Self::Share(_) => self.to_string(),
        }
    }

    /// Its key, without the path if it is in a model.
    pub(crate) fn top(&self) -> String {
        self.place()
            .map_or_else(|| self.key(), |it| key_of_place(&it.at(&it.revision, "")))
    }

    /// Itself, and for a web URL the other ways in which servers' index pages escape its path.
    pub fn spellings(&self) -> Vec<Self> {
        let mut all = vec![self.clone()];
        let Some(url) = self.url().filter(|it| is_web(it)) else {
            return all;
        };
        let (mut escaped, mut bare) = (url.path().to_owned(), url.path().to_owned());
        for sign in "!$&'()*+,;=:@[]".chars() {
            let escape = format!("%{:02X}", u32::from(sign));
            escaped = escaped.replace(sign, &escape);
            bare = bare.replace(&escape, &sign.to_string());
        }
        let mut lower = bare.clone();
        for (at, _) in bare.match_indices('%') {
            if let Some(digits) = lower.get_mut(at..at + 3) {
                digits.make_ascii_lowercase();
            }
        }
        for path in [escaped, bare, lower] {
            let mut url = url.clone();
            url.set_path(&path);
            let other = Self::of_url(&url, self.is_folder());
            if !all.contains(&other) {
                all.push(other);
            }
        }
        all
    }

    /// Its repository, bucket or server: the key without version and path.
    pub fn family(&self) -> String {
        match (self, self.place()) {
            (_, Some(place)) => key_of_place(&place.at(place.hub.default_revision(), "")),
            (Self::Image(image), None) => image.repository(),
            (Self::Share(_), None) => self.to_string(),
            (Self::File(url) | Self::Folder(url) | Self::Model(url), None) => {
                format!(
                    "{}://{}",
                    url.scheme(),
                    &url[Position::BeforeHost..Position::AfterPort]
                )
            }
        }
    }

    /// The URL that the cache keeps of a file, or how those of a folder begin. It names no revision.
    pub fn stored_url(&self) -> String {
        let url = self.place().and_then(|place| place.url().ok());
        url.as_ref().map_or_else(|| self.key(), plain)
    }
}

pub(crate) fn key_of_url(url: &Url) -> String {
    match HubPath::of(url) {
        Some(Ok(place)) => key_of_place(&place),
        Some(Err(_)) | None => plain(normalize(url).as_ref().unwrap_or(url)),
    }
}

pub(crate) fn key_of_place(place: &HubPath) -> String {
    let url = |path| {
        place
            .at(&place.revision, path)
            .url()
            .as_ref()
            .map_or_default(plain)
    };
    let (top, whole) = (url(""), url(&place.path));
    let mut key = top.trim_end_matches('/').to_owned();
    let path = whole.get(key.len()..).filter(|_| !place.path.is_empty());
    if place.revision != place.hub.default_revision() {
        let revision: String =
            url::form_urlencoded::byte_serialize(place.revision.as_bytes()).collect();
        key.extend(["@", &revision.replace('+', "%20")]);
    }
    key + path.unwrap_or_default()
}

/// Splits the key of an image into its repository and its tag or digest.
pub(crate) fn split_image(key: &str) -> Option<(&str, &str)> {
    let parts = key.split_once('@').or_else(|| key.rsplit_once(':'));
    parts.filter(|(_, reference)| !key.contains("://") && !reference.contains('/'))
}

impl FromStr for Target {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // A bare digest looks like the name and tag of an image at Docker Hub, and must not be sent there.
        if text
            .strip_prefix("sha256:")
            .is_some_and(|it| it.len() == 64)
        {
            return Err(
                "write IMAGE@sha256:HEX or a URL; `dfnode block` takes a digest alone".to_owned(),
            );
        }
        let is_url =
            text.contains("://") && !text.starts_with("docker:") && !text.starts_with("oci:");
        match (text.parse::<ImageName>(), text.parse()) {
            (Ok(image), _) => match image.share() {
                Some(share) => Ok(Self::Share(share?.url())),
                None => Ok(Self::Image(image)),
            },
            (Err(error), _) if !is_url => Err(format!("{error}")),
            (_, Ok(url)) => Ok(Self::of_url(&url, false)),
            (_, Err(error)) => Err(format!("the URL is invalid: {error}")),
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(url) | Self::Folder(url) | Self::Model(url) | Self::Share(url) => {
                f.write_str(&plain(url))
            }
            Self::Image(image) => image.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_alone_is_no_image() {
        let digest = format!("sha256:{}", "a".repeat(64));
        assert!(digest.parse::<Target>().is_err());
        assert!(format!("r.lan/a@{digest}").parse::<Target>().is_ok());
    }

    fn kind(target: &Target) -> String {
        format!("{target:?}").split('(').take(1).collect()
    }

    #[test]
    fn each_spelling_has_one_kind_and_form() {
        for (text, expected, printed) in [
            ("https://me:pw@h/a?sig=1#x", "File", "https://h/a"),
            ("https://h/a/", "File", "https://h/a/"),
            ("s3://b/key", "File", "s3://b/key"),
            ("s3://b/key/", "Folder", "s3://b/key/"),
            ("s3://b", "Folder", "s3://b"),
            ("file:///a/", "Folder", "file:///a/"),
            ("hf://a/b", "Model", "hf://a/b"),
            ("hf://datasets/a/b/", "Model", "hf://datasets/a/b/"),
            ("modelscope://a/b@v1", "Model", "modelscope://a/b@v1"),
            ("hf://a/b/onnx/", "Folder", "hf://a/b/onnx/"),
            ("hf://a/b/c.json", "File", "hf://a/b/c.json"),
            ("alpine", "Image", "docker.io/library/alpine:latest"),
            ("oci://r.lan/a:1", "Image", "r.lan/a:1"),
            ("https://r.lan/v2/a/manifests/1", "Image", "r.lan/a:1"),
            ("dfnode://team/model", "Share", "dfnode://team/model"),
            ("dfnode://blake3/ab/?key=1", "Share", "dfnode://blake3/ab/"),
        ] {
            for text in [text, printed] {
                let target: Target = text.parse().unwrap();
                assert_eq!(kind(&target), expected, "{text}");
                assert_eq!(target.to_string(), printed);
            }
        }
    }

    #[test]
    fn all_spellings_have_one_key() {
        for (text, key) in [
            ("hf://models/a/b@main/?endpoint=http://h", "hf://a/b"),
            (
                "hf://a/b/c d?revision=refs/pr/1",
                "hf://a/b@refs%2Fpr%2F1/c%20d",
            ),
            ("hf://datasets/a/b@v1/c/", "hf://datasets/a/b@v1/c/"),
            ("s3://bucket", "s3://bucket/"),
            ("http://r.lan/v2/a/manifests/1", "r.lan/a:1"),
        ] {
            assert_eq!(
                [text, key].map(|it| it.parse::<Target>().unwrap().key()),
                [key; 2]
            );
        }
    }

    #[test]
    fn recursion_turns_only_files_into_folders() {
        for (url, expected) in [
            ("https://h/v2/a/manifests/1", ["File", "Folder"]),
            ("hf://a/b", ["Model", "Model"]),
            ("dfnode://a/b", ["Share", "Share"]),
        ] {
            let of = |is_recursive| kind(&Target::of_url(&url.parse().unwrap(), is_recursive));
            assert_eq!([false, true].map(of), expected);
        }
    }

    #[test]
    fn errors_describe_the_kind_that_was_meant() {
        for (text, start) in [
            ("App", "an image"),
            ("docker://App", "an image"),
            ("https://", "the URL"),
        ] {
            let error = text.parse::<Target>().unwrap_err();
            assert!(error.starts_with(start), "{text}: {error}");
        }
    }
}
