//! Finds the parts of an image in its manifests.

use dfnode_tracker::Digest;
use serde::Deserialize;

use super::platform::Platform;

/// The limit on the parts that one manifest lists.
const MAX_LISTED: usize = 1024;

/// A manifest, configuration or layer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImagePart {
    /// Its digest.
    pub digest: Digest,
    /// Its length.
    pub length: u64,
    /// Whether the registry has it under `manifests`.
    pub is_manifest: bool,
}

/// A manifest or an index.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Manifest {
    config: Option<Descriptor>,
    #[serde(deserialize_with = "list_or_null")]
    layers: Vec<Descriptor>,
    #[serde(deserialize_with = "list_or_null")]
    manifests: Vec<Descriptor>,
}

#[derive(Deserialize)]
struct Descriptor {
    digest: String,
    size: Option<u64>,
    platform: Option<Platform>,
    /// The places of a layer that the registry does not have.
    #[serde(default, deserialize_with = "list_or_null")]
    urls: Vec<String>,
}

/// Go writes an empty list as `null`.
fn list_or_null<'de, T: Deserialize<'de>, D: serde::Deserializer<'de>>(
    from: D,
) -> Result<Vec<T>, D::Error> {
    Option::deserialize(from).map(Option::unwrap_or_default)
}

impl Manifest {
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }

    /// The digests of all that it lists, for every platform.
    pub(crate) fn digests(&self) -> impl Iterator<Item = &str> {
        self.all().map(|it| it.digest.as_str())
    }

    fn all(&self) -> impl Iterator<Item = &Descriptor> {
        let blobs = self.config.iter().chain(&self.layers);
        blobs.chain(&self.manifests)
    }
}

/// The platform of this host, as images name it.
pub(crate) fn own_platform() -> String {
    match std::env::consts::ARCH {
        "x86_64" => "linux/amd64".to_owned(),
        "aarch64" => "linux/arm64".to_owned(),
        other => format!("linux/{other}"),
    }
}

/// The manifests of an index that a host may run, each as `PLATFORM=DIGEST`.
pub(crate) fn by_platform(bytes: &[u8]) -> Vec<String> {
    let mut all = Vec::new();
    for listed in Manifest::parse(bytes).unwrap_or_default().manifests {
        if let Some(platform) = listed.platform.filter(|it| it.os == "linux") {
            all.push(format!("{platform}={}", listed.digest));
        }
    }
    all
}

/// Whether this host runs what is built for `platform`.
pub(crate) fn is_own_platform(platform: &str) -> bool {
    let built = Platform::wanted(platform);
    Platform::wanted(&own_platform()).rank(&built).is_some()
}

/// Keeps the manifests that suit one of `platforms` best, and those that name no platform.
fn for_platforms(
    mut manifests: Vec<Descriptor>,
    platforms: &[String],
) -> Result<Vec<Descriptor>, String> {
    let built: Vec<_> = manifests
        .iter()
        .filter_map(|it| it.platform.as_ref())
        .collect();
    let mut chosen = Vec::new();
    for name in platforms {
        let wanted = Platform::wanted(name);
        if let Some(best) = built.iter().filter_map(|it| wanted.rank(it)).max() {
            chosen.push((wanted, best));
        } else if !built.is_empty() && built.len() == manifests.len() {
            let known = built.iter().filter(|it| it.os != "unknown");
            let known = known
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(", ");
            return Err(format!(
                "the image is not built for {name}, only for {known}"
            ));
        }
    }
    let is_chosen = |it: &Platform| {
        chosen
            .iter()
            .any(|(wanted, best)| wanted.rank(it) == Some(*best))
    };
    manifests.retain(|it| it.platform.as_ref().is_none_or(is_chosen));
    Ok(manifests)
}

/// The parts that a manifest lists; of an index, those for `platforms`.
///
/// # Errors
/// With a message for the user.
pub fn listed(bytes: &[u8], platforms: &[String]) -> Result<Vec<ImagePart>, String> {
    let manifest = Manifest::parse(bytes).filter(|it| it.all().all(|part| part.size.is_some()));
    let Manifest {
        config,
        layers,
        manifests,
    } = manifest.ok_or("the registry sent no valid manifest")?;
    if layers.len() + manifests.len() > MAX_LISTED {
        return Err(format!("the manifest lists over {MAX_LISTED} parts"));
    }
    let manifests = for_platforms(manifests, platforms)?;
    let blobs = config
        .into_iter()
        .chain(layers)
        .filter(|it| it.urls.is_empty());
    let all = manifests
        .into_iter()
        .map(|it| (it, true))
        .chain(blobs.map(|it| (it, false)));
    let part = |(listed, is_manifest): (Descriptor, bool)| match listed.digest.parse() {
        Ok(digest @ Digest::Sha256(_)) => Ok(ImagePart {
            digest,
            length: listed.size.unwrap_or_default(),
            is_manifest,
        }),
        _ => Err("the image has a part whose digest is not sha256".to_owned()),
    };
    let parts = all.map(part).collect::<Result<Vec<_>, _>>()?;
    if parts.is_empty() {
        return Err("the manifest lists nothing, or is in docker's first format".to_owned());
    }
    Ok(parts)
}

/// The digests of the manifests that a manifest lists, for all platforms.
pub(super) fn listed_manifests(bytes: &[u8]) -> Option<Vec<String>> {
    let manifests = Manifest::parse(bytes)?.manifests.into_iter();
    Some(manifests.take(MAX_LISTED).map(|it| it.digest).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn part(number: u8) -> Value {
        json!({"digest": Digest::Sha256([number; 32]).to_string(), "size": number})
    }

    fn lengths(manifest: &Value, platforms: &[&str]) -> Result<Vec<u64>, String> {
        let platforms: Vec<_> = platforms.iter().map(ToString::to_string).collect();
        let parts = listed(manifest.to_string().as_bytes(), &platforms)?;
        Ok(parts.iter().map(|part| part.length).collect())
    }

    #[test]
    fn an_index_yields_the_wanted_platforms() {
        let mut manifests = [part(1), part(2), part(3)];
        manifests[0]["platform"] = json!({"os": "linux", "architecture": "arm", "variant": "v7"});
        manifests[1]["platform"] = json!({"os": "linux", "architecture": "arm64", "variant": "v8"});
        manifests[2]["platform"] = json!({"os": "unknown", "architecture": "unknown"});
        let index = json!({"manifests": manifests});
        assert_eq!(lengths(&index, &["linux/arm"]), Ok(vec![1]));
        assert_eq!(
            lengths(&index, &["linux/arm64", "linux/arm/v7"]),
            Ok(vec![1, 2])
        );
        assert_eq!(lengths(&index, &["all"]), Ok(vec![1, 2, 3]));
        assert_eq!(
            lengths(&index, &["linux/amd64"]).unwrap_err(),
            "the image is not built for linux/amd64, only for linux/arm/v7, linux/arm64/v8"
        );
    }

    #[test]
    fn variants_match_as_in_engines() {
        let built = [
            ("amd64", ""),
            ("amd64", "v3"),
            ("arm64", ""),
            ("arm", "v5"),
            ("arm", "v6"),
        ];
        let manifests = built.iter().zip(1..).map(|((name, variant), number)| {
            let mut it = part(number);
            it["platform"] = json!({"os": "linux", "architecture": name, "variant": variant});
            it
        });
        let index = json!({"manifests": manifests.collect::<Value>()});
        for (wanted, expected) in [
            ("linux/x86_64", &[1, 2][..]),
            ("linux/amd64/v2", &[1]),
            ("linux/amd64/v4", &[2]),
            ("linux/arm64/v8", &[3]),
            ("Linux/aarch64/8.2", &[3]),
            ("arm64", &[3]),
            ("linux/arm/v7", &[5]),
            ("linux", &[1, 2, 3, 4, 5]),
            ("linux/arm/v4", &[]),
            ("linux/arm/new", &[]),
            ("windows/amd64", &[]),
        ] {
            assert_eq!(
                lengths(&index, &[wanted]).unwrap_or_default(),
                expected,
                "{wanted}"
            );
        }
    }

    #[test]
    fn foreign_layers_are_left_out() {
        let mut foreign = part(3);
        foreign["urls"] = json!(["https://elsewhere.example/layer"]);
        let manifest = json!({"config": part(1), "layers": [part(2), foreign]});
        assert_eq!(lengths(&manifest, &["linux/amd64"]), Ok(vec![1, 2]));
        assert!(lengths(&json!({"fsLayers": []}), &["all"]).is_err());
    }

    #[test]
    fn null_is_an_empty_list() {
        let manifest =
            Manifest::parse(br#"{"config": {"digest": "d", "urls": null}, "layers": null}"#);
        assert_eq!(manifest.unwrap().digests().count(), 1);
    }
}
