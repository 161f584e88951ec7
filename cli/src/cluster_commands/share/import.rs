//! Finds one whole image among the files of an OCI layout or of an older docker archive, and verifies each of its parts.
//!
//! Manifests stay as they are. Only an older archive gets a new manifest, and an index that names missing platforms a new
//! index, because some engines ask for all that an index names.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;
use std::rc::Rc;

use dfnode_content::image::shared::{
    MAX_MANIFEST_BYTES, OCI_INDEX, OCI_MANIFEST, path_of, type_of,
};
use dfnode_content::share::MAX_PARTS;
use dfnode_tracker::Digest;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::archive::{Compression, Files, SOURCES, SpooledFile, bad};
use crate::exit::ExitError;

/// The limit on the manifests and configurations that are read, and on how deep indexes are nested.
const MAX_DOCUMENTS: usize = 512;
const MAX_DEPTH: usize = 4;
/// The annotations in which archives name their images.
const NAMES: [&str; 2] = [
    "io.containerd.image.name",
    "org.opencontainers.image.ref.name",
];
/// The annotations in which an attestation names its image.
const SUBJECTS: [&str; 2] = [
    "vnd.docker.reference.digest",
    "io.containerd.manifest.subject",
];

/// An image, or one platform of it.
#[derive(Debug)]
pub(super) struct Image {
    /// The descriptor of its manifest or index.
    descriptor: Value,
    /// All its parts, by their digests.
    blobs: BTreeMap<String, Rc<SpooledFile>>,
    /// Those that it runs on, such as `linux/amd64`.
    pub(super) platforms: BTreeSet<String>,
    /// The platforms and other entries of its index that the archive lacks.
    pub(super) missing: BTreeSet<String>,
}

/// An image, or the digest of a part that the archive lacks.
type FoundImage = Result<Image, String>;

/// An entry of `manifest.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerManifestEntry {
    config: String,
    repo_tags: Option<Vec<String>>,
    layers: Option<Vec<String>>,
}

struct ImageReader {
    files: Files,
    documents: usize,
}

impl Image {
    /// Reads the only image of `files`, or else the one that is called `REPOSITORY:TAG`.
    pub(super) fn read(files: Files, name: &str) -> Result<Self, ExitError> {
        let mut reader = ImageReader {
            files,
            documents: 0,
        };
        let index: Option<Value> = reader.parse_file("index.json")?;
        let listed = index.iter().flat_map(|it| list(&it["manifests"]));
        let listed: Vec<_> = listed.filter(|it| subject(it).is_none()).collect();
        let found = if !listed.is_empty() {
            reader.of_layout(&listed, name)?
        } else if let Some(saved) =
            reader.parse_file::<Vec<DockerManifestEntry>>("manifest.json")?
        {
            reader.of_older_archive(&saved, name)?
        } else {
            return Err(bad(format!(
                "there is no index.json or manifest.json that names an image, so this is another kind of archive or is cut off; {SOURCES}"
            )));
        };
        let image = found.map_err(|part| {
            bad(format!(
                "the image lacks its part {part:?}; pull or build all of it, and save it again"
            ))
        })?;
        if image.platforms.is_empty() {
            return Err(bad("that is an artifact, which no engine can run"));
        }
        if image.blobs.len() + 2 > MAX_PARTS {
            return Err(bad(format!(
                "the image has over {} parts; save fewer platforms",
                MAX_PARTS - 2
            )));
        }
        Ok(image)
    }

    /// The digest of its manifest or index, as `sha256:HEX`.
    pub(super) fn digest(&self) -> &str {
        self.descriptor["digest"].as_str().unwrap_or_default()
    }

    /// The files of its OCI layout, by their paths. They do not depend on the image's name.
    pub(super) fn files(&self) -> Result<BTreeMap<String, Rc<SpooledFile>>, ExitError> {
        let own = ["mediaType", "digest", "size"].map(|it| (it, &self.descriptor[it]));
        let index = index_of(&[json!(BTreeMap::from(own))]);
        let mut files = BTreeMap::from([
            ("index.json".to_owned(), blob_of(&index)?),
            (
                "oci-layout".to_owned(),
                blob_of(&json!({"imageLayoutVersion": "1.0.0"}))?,
            ),
        ]);
        let blobs = self.blobs.iter();
        files.extend(blobs.map(|(digest, blob)| (path_of(digest), Rc::clone(blob))));
        Ok(files)
    }

    /// An image that has only its manifest so far. It takes over the platform and the annotations of `descriptor`.
    fn of(manifest: Rc<SpooledFile>, mut descriptor: Value) -> Result<Self, ExitError> {
        let kind = type_of(&bytes_of(&manifest)?);
        let unknown = || bad(format!("{} is no manifest of an image", manifest.digest));
        descriptor["mediaType"] = kind.ok_or_else(unknown)?.into();
        descriptor["digest"] = manifest.digest.as_str().into();
        descriptor["size"] = manifest.length.into();
        Ok(Self {
            descriptor,
            blobs: [(manifest.digest.clone(), manifest)].into(),
            platforms: BTreeSet::new(),
            missing: BTreeSet::new(),
        })
    }

    fn add(&mut self, blob: Rc<SpooledFile>) {
        self.blobs.insert(blob.digest.clone(), blob);
    }
}

impl ImageReader {
    fn parse<T: DeserializeOwned>(
        &mut self,
        blob: &SpooledFile,
        what: &str,
    ) -> Result<T, ExitError> {
        self.documents += 1;
        if self.documents > MAX_DOCUMENTS {
            return Err(bad(
                "the image has too many manifests; save fewer platforms",
            ));
        }
        let parsed = serde_json::from_slice(&bytes_of(blob)?);
        parsed.map_err(|error| bad(format!("{what:?} is damaged ({error}); {SOURCES}")))
    }

    fn parse_file<T: DeserializeOwned>(&mut self, path: &str) -> Result<Option<T>, ExitError> {
        let blob = self.files.get(path)?;
        blob.map(|blob| self.parse(&blob, path)).transpose()
    }

    /// The verified blob of a descriptor, or its digest if the archive lacks it.
    fn blob(&mut self, descriptor: &Value) -> Result<Result<Rc<SpooledFile>, String>, ExitError> {
        let digest = descriptor["digest"].as_str().unwrap_or_default();
        if !matches!(digest.parse(), Ok(Digest::Sha256(_))) {
            return Err(bad(format!(
                "the image names a part {digest:?}, which is no SHA-256"
            )));
        }
        let Some(blob) = self.files.get(&path_of(digest))? else {
            return Ok(Err(digest.to_owned()));
        };
        if blob.digest != digest || descriptor["size"] != blob.length {
            return Err(wrong(digest));
        }
        Ok(Ok(blob))
    }

    fn of_layout(&mut self, listed: &[&Value], name: &str) -> Result<FoundImage, ExitError> {
        let names = |it: &&Value| {
            let names = NAMES
                .iter()
                .filter_map(|key| it["annotations"][key].as_str());
            (it["digest"].to_string(), names.map(str::to_owned).collect())
        };
        match &choose(listed, names, name)?[..] {
            [only] => self.walk(only, 0),
            several if have_distinct_platforms(several) => {
                let index = index_of(&several.iter().map(|it| (**it).clone()).collect::<Vec<_>>());
                self.of_index(blob_of(&index)?, index, json!({}), 0)
            }
            _ => Err(ambiguous(&[])),
        }
    }

    fn walk(&mut self, descriptor: &Value, depth: usize) -> Result<FoundImage, ExitError> {
        let blob = match self.blob(descriptor)? {
            Ok(blob) => blob,
            Err(digest) => return Ok(Err(digest)),
        };
        let manifest: Value = self.parse(&blob, &blob.digest)?;
        if manifest["manifests"].is_array() {
            return self.of_index(blob, manifest, descriptor.clone(), depth);
        }
        let mut image = Image::of(blob, descriptor.clone())?;
        let parts = std::iter::once(&manifest["config"]).chain(list(&manifest["layers"]));
        for (at, part) in parts.enumerate() {
            match self.blob(part)? {
                Ok(blob) => {
                    // The configuration of an artifact need not be JSON.
                    let config = (at == 0).then(|| self.parse(&blob, "").ok()).flatten();
                    image.platforms.extend(config.as_ref().and_then(platform));
                    image.add(blob);
                }
                // Engines fetch such a layer from elsewhere.
                Err(_) if list(&part["urls"]).next().is_some() => {}
                Err(digest) => return Ok(Err(digest)),
            }
        }
        Ok(Ok(image))
    }

    fn of_index(
        &mut self,
        mut blob: Rc<SpooledFile>,
        mut index: Value,
        descriptor: Value,
        depth: usize,
    ) -> Result<FoundImage, ExitError> {
        if depth >= MAX_DEPTH {
            return Err(bad("the image's indexes are nested too deeply"));
        }
        let (mut whole, mut missing, mut lacking) = (Vec::new(), BTreeSet::new(), None);
        for listed in list(&index["manifests"]) {
            match self.walk(listed, depth + 1)? {
                Ok(image) => whole.push(image),
                Err(digest) => {
                    let what = platform(&listed["platform"]);
                    missing.insert(what.unwrap_or_else(|| "an attestation".to_owned()));
                    lacking = lacking.or(Some(digest));
                }
            }
        }
        let digests: Vec<_> = whole.iter().map(|it| it.digest().to_owned()).collect();
        if let Some(digest) = lacking {
            if whole.iter().all(|it| it.platforms.is_empty()) {
                return Ok(Err(digest));
            }
            whole.retain(|it| {
                subject(&it.descriptor).is_none_or(|of| digests.iter().any(|it| it == of))
            });
        }
        let listed = list(&index["manifests"]).map(|it| it["digest"].as_str());
        if !listed.eq(whole.iter().map(|it| Some(it.digest()))) {
            index["manifests"] = whole.iter().map(|it| it.descriptor.clone()).collect();
            blob = blob_of(&index)?;
        }
        let mut image = Image::of(blob, descriptor)?;
        image.missing = missing;
        for part in whole {
            image.blobs.extend(part.blobs);
            image.platforms.extend(part.platforms);
            image.missing.extend(part.missing);
        }
        Ok(Ok(image))
    }

    /// Such an archive has no manifest, and only its configuration has the digests of the layers.
    fn of_older_archive(
        &mut self,
        all: &[DockerManifestEntry],
        name: &str,
    ) -> Result<FoundImage, ExitError> {
        let names = |it: &DockerManifestEntry| {
            (it.config.clone(), it.repo_tags.clone().unwrap_or_default())
        };
        let [saved] = choose(all, names, name)?[..] else {
            return Err(ambiguous(&[]));
        };
        let Some(config_blob) = self.files.get(&saved.config)? else {
            return Ok(Err(saved.config.clone()));
        };
        let mut words = saved.config.split(['/', ':', '.']);
        if words.any(|it| it.len() == 64 && !config_blob.digest.ends_with(it)) {
            return Err(wrong(&saved.config));
        }
        let config: Value = self.parse(&config_blob, &saved.config)?;
        let (paths, mut digests) = (
            saved.layers.iter().flatten(),
            list(&config["rootfs"]["diff_ids"]),
        );
        let (mut blobs, mut layers) = (Vec::new(), Vec::new());
        for path in paths {
            let Some(blob) = self.files.get(path)? else {
                return Ok(Err(path.clone()));
            };
            let (compression, digest) = blob.plain_digest()?;
            if digests.next().is_none_or(|it| *it != digest) {
                return Err(wrong(path));
            }
            let suffix = match compression {
                Compression::None => "",
                Compression::Gzip => "+gzip",
                Compression::Zstd => "+zstd",
            };
            layers.push(describe(&format!("layer.v1.tar{suffix}"), &blob));
            blobs.push(blob);
        }
        if let Some(digest) = digests.next() {
            return Ok(Err(digest.as_str().unwrap_or_default().to_owned()));
        }
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": OCI_MANIFEST,
            "config": describe("config.v1+json", &config_blob),
            "layers": layers,
        });
        let mut image = Image::of(blob_of(&manifest)?, json!({}))?;
        image.platforms.extend(platform(&config));
        for blob in blobs.into_iter().chain([config_blob]) {
            image.add(blob);
        }
        Ok(Ok(image))
    }
}

/// The entries of the image that is meant, each once. `about` gives what identifies an entry, and its names.
fn choose<'a, T>(
    all: &'a [T],
    about: impl Fn(&T) -> (String, Vec<String>),
    name: &str,
) -> Result<Vec<&'a T>, ExitError> {
    let tag = name.rsplit(':').next().unwrap_or_default();
    let those = |is_meant: &dyn Fn(&[String]) -> bool| {
        let meant = all.iter().filter(|it| is_meant(&about(it).1));
        let distinct: BTreeMap<_, _> = meant.map(|it| (about(it).0, it)).collect();
        Some(distinct.into_values().collect::<Vec<_>>()).filter(|it| !it.is_empty())
    };
    let names: BTreeSet<_> = all.iter().map(|it| about(it).1).collect();
    let is_named = |it: &String| it == name || it.ends_with(&format!("/{name}"));
    let found = those(&|_| true).filter(|all| all.len() == 1 || names.len() == 1);
    let found = found
        .or_else(|| those(&|names| names.iter().any(is_named)))
        .or_else(|| those(&|names| names == [tag]));
    found.ok_or_else(|| {
        ambiguous(
            &names
                .into_iter()
                .filter_map(|it| it.into_iter().next())
                .collect::<Vec<_>>(),
        )
    })
}

fn have_distinct_platforms(descriptors: &[&&Value]) -> bool {
    let platforms = descriptors.iter().map(|it| platform(&it["platform"]));
    let platforms: Option<BTreeSet<_>> = platforms.collect();
    platforms.is_some_and(|all| all.len() == descriptors.len())
}

fn ambiguous(names: &[String]) -> ExitError {
    bad(match names {
        [] => "the archive does not have exactly one image; save one alone".to_owned(),
        _ => format!(
            "the archive has several images, such as {:?}; save one alone, or give its name to --image",
            &names[..names.len().min(3)]
        ),
    })
}

fn wrong(part: &str) -> ExitError {
    bad(format!(
        "the part {part:?} does not match its digest; save the image again"
    ))
}

/// Go writes an empty list as `null`.
fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// The digest of the manifest that an attestation is about.
fn subject(descriptor: &Value) -> Option<&str> {
    let annotations = &descriptor["annotations"];
    SUBJECTS.iter().find_map(|key| annotations[key].as_str())
}

/// The platform that a configuration or descriptor names, unless it is that of an attestation.
fn platform(about: &Value) -> Option<String> {
    let words = ["os", "architecture", "variant"].map(|it| about[it].as_str());
    words[0].filter(|os| *os != "unknown")?;
    let words: Vec<_> = words.into_iter().flatten().collect();
    Some(words.join("/").escape_debug().to_string())
}

fn describe(kind: &str, blob: &SpooledFile) -> Value {
    let kind = format!("application/vnd.oci.image.{kind}");
    json!({"mediaType": kind, "digest": blob.digest, "size": blob.length})
}

fn index_of(manifests: &[Value]) -> Value {
    json!({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": manifests})
}

fn blob_of(document: &Value) -> Result<Rc<SpooledFile>, ExitError> {
    SpooledFile::of(document.to_string().as_bytes())
}

fn bytes_of(document: &SpooledFile) -> Result<Vec<u8>, ExitError> {
    if document.length > MAX_MANIFEST_BYTES {
        return Err(bad(format!(
            "{} is too long for a manifest or configuration",
            document.digest
        )));
    }
    let mut bytes = Vec::new();
    document.open()?.read_to_end(&mut bytes)?;
    Ok(bytes)
}
