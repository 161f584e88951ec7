//! Finds the parts of an image in its manifests.

use dfnode_tracker::Digest;
use serde::Deserialize;

/// The limit on the parts that one manifest lists.
const MAX_LISTED: usize = 1024;

/// A manifest, configuration or layer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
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
    config: Option<Listed>,
    layers: Vec<Listed>,
    manifests: Vec<Listed>,
}

#[derive(Deserialize)]
struct Listed {
    digest: String,
    size: Option<u64>,
    platform: Option<Platform>,
    /// The places of a layer that the registry does not have.
    #[serde(default)]
    urls: Vec<String>,
}

#[derive(Deserialize)]
struct Platform {
    os: String,
    architecture: String,
    variant: Option<String>,
}

impl Manifest {
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }

    /// The digests of all that it lists, for every platform.
    pub(crate) fn digests(&self) -> impl Iterator<Item = &str> {
        self.all().map(|it| it.digest.as_str())
    }

    fn all(&self) -> impl Iterator<Item = &Listed> {
        let blobs = self.config.iter().chain(&self.layers);
        blobs.chain(&self.manifests)
    }
}

impl Platform {
    fn name(&self) -> String {
        let variant = self.variant.iter().map(String::as_str);
        let parts = [self.os.as_str(), &self.architecture]
            .into_iter()
            .chain(variant);
        parts.collect::<Vec<_>>().join("/")
    }

    fn is(&self, wanted: &str) -> bool {
        let rest = self.name();
        let rest = rest.strip_prefix(wanted);
        wanted == "all" || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}

/// The platform of this host, as images name it.
pub(super) fn own_platform() -> String {
    match std::env::consts::ARCH {
        "x86_64" => "linux/amd64".to_owned(),
        "aarch64" => "linux/arm64".to_owned(),
        other => format!("linux/{other}"),
    }
}

/// The parts that a manifest lists; of an index, those for `platforms`.
///
/// # Errors
/// With a message for the user.
pub fn listed(bytes: &[u8], platforms: &[String]) -> Result<Vec<Part>, String> {
    let manifest = Manifest::parse(bytes).filter(|it| it.all().all(|part| part.size.is_some()));
    let Manifest {
        config,
        layers,
        mut manifests,
    } = manifest.ok_or("the registry sent no valid manifest")?;
    if layers.len() + manifests.len() > MAX_LISTED {
        return Err(format!("the manifest lists over {MAX_LISTED} parts"));
    }
    let fits = |it: &Listed, wanted: &String| it.platform.as_ref().is_none_or(|it| it.is(wanted));
    let is_missing = |wanted: &&String| !manifests.iter().any(|it| fits(it, wanted));
    if let Some(missing) = platforms
        .iter()
        .find(is_missing)
        .filter(|_| !manifests.is_empty())
    {
        let known = manifests.iter().filter_map(|it| it.platform.as_ref());
        let known: Vec<_> = known
            .filter(|it| it.os != "unknown")
            .map(Platform::name)
            .collect();
        return Err(format!(
            "the image is not built for {missing}, only for {}",
            known.join(", ")
        ));
    }
    manifests.retain(|it| platforms.iter().any(|wanted| fits(it, wanted)));
    let blobs = config
        .into_iter()
        .chain(layers)
        .filter(|it| it.urls.is_empty());
    let all = manifests
        .into_iter()
        .map(|it| (it, true))
        .chain(blobs.map(|it| (it, false)));
    let part = |(listed, is_manifest): (Listed, bool)| match listed.digest.parse() {
        Ok(digest @ Digest::Sha256(_)) => Ok(Part {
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
    fn foreign_layers_are_left_out() {
        let mut foreign = part(3);
        foreign["urls"] = json!(["https://elsewhere.example/layer"]);
        let manifest = json!({"config": part(1), "layers": [part(2), foreign]});
        assert_eq!(lengths(&manifest, &["linux/amd64"]), Ok(vec![1, 2]));
        assert!(lengths(&json!({"fsLayers": []}), &["all"]).is_err());
    }
}
