//! Builds the archives of small images, as their tools write them.

use std::collections::BTreeMap;
use std::fs;

use dfnode_tests::files::sha256;
use dfnode_tests::lab::Finished;
use serde_json::{Value, json};

use crate::fixture::Node;

pub(super) fn digest_of(bytes: &[u8]) -> String {
    format!("sha256:{}", sha256(bytes))
}

pub(super) fn path_of(bytes: &[u8]) -> String {
    format!("blobs/sha256/{}", sha256(bytes))
}

fn config(architecture: &str, layers: &[&[u8]]) -> Vec<u8> {
    let digests: Vec<_> = layers.iter().map(|it| digest_of(it)).collect();
    let rootfs = json!({"type": "layers", "diff_ids": digests});
    let config = json!({"os": "linux", "architecture": architecture, "rootfs": rootfs});
    config.to_string().into()
}

#[derive(Clone, Default)]
pub(super) struct Archive {
    pub(super) files: BTreeMap<String, Vec<u8>>,
    /// Symbolic links, and their targets.
    pub(super) links: Vec<(String, String)>,
}

impl Archive {
    /// An OCI layout with one image.
    pub(super) fn of(layers: &[&[u8]]) -> Self {
        let mut archive = Self::default();
        let manifest = archive.manifest("amd64", layers);
        archive.list(&[manifest]);
        archive
    }

    /// What `docker save` wrote before release 25.
    pub(super) fn older(layers: &[&[u8]]) -> Self {
        let (mut archive, config) = (Self::default(), config("amd64", layers));
        let paths = (0..layers.len()).map(|it| format!("{it}/layer.tar"));
        let paths: Vec<_> = paths.collect();
        for (at, layer) in layers.iter().enumerate() {
            match layers[..at].iter().position(|it| it == layer) {
                Some(first) => archive
                    .links
                    .push((paths[at].clone(), format!("../{}", paths[first]))),
                None => archive.put(&paths[at], layer),
            }
        }
        let name = format!("{}.json", sha256(&config));
        archive.put(&name, &config);
        let manifest = json!([{"Config": name, "RepoTags": ["app:1"], "Layers": paths}]);
        archive.put("manifest.json", manifest.to_string().as_bytes());
        archive
    }

    pub(super) fn put(&mut self, path: &str, content: &[u8]) {
        self.files.insert(path.to_owned(), content.to_vec());
    }

    fn blob(&mut self, kind: &str, content: &[u8]) -> Value {
        self.put(&path_of(content), content);
        let kind = format!("application/vnd.oci.image.{kind}");
        json!({"mediaType": kind, "digest": digest_of(content), "size": content.len()})
    }

    /// Adds a manifest with its parts, and returns its descriptor.
    pub(super) fn manifest(&mut self, architecture: &str, layers: &[&[u8]]) -> Value {
        let config = self.blob("config.v1+json", &config(architecture, layers));
        let layers: Vec<_> = layers
            .iter()
            .map(|it| self.blob("layer.v1.tar", it))
            .collect();
        // No program that writes it again would keep this spacing.
        let manifest = format!(
            "{:#}",
            json!({"schemaVersion": 2, "config": config, "layers": layers})
        );
        let mut descriptor = self.blob("manifest.v1+json", manifest.as_bytes());
        descriptor["platform"] = json!({"os": "linux", "architecture": architecture});
        descriptor
    }

    pub(super) fn index(&mut self, manifests: &[Value]) -> Value {
        let index = json!({"schemaVersion": 2, "manifests": manifests});
        self.blob("index.v1+json", index.to_string().as_bytes())
    }

    /// Writes `index.json`.
    pub(super) fn list(&mut self, manifests: &[Value]) {
        let index = json!({"schemaVersion": 2, "manifests": manifests});
        self.put("index.json", index.to_string().as_bytes());
    }

    pub(super) fn tar(&self) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for (path, content) in &self.files {
            let mut header = tar::Header::new_old();
            // The crate's own setter refuses a path that leaves the folder.
            header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
            header.set_size(content.len() as u64);
            header.set_cksum();
            builder.append(&header, &content[..]).unwrap();
        }
        for (path, target) in &self.links {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(tar::EntryType::Symlink);
            header.set_size(0);
            builder.append_link(&mut header, path, target).unwrap();
        }
        builder.into_inner().unwrap()
    }

    /// Writes its files into a new folder of the host.
    pub(super) fn unpack(&self, node: &Node, folder: &str) {
        for (path, content) in &self.files {
            let path = std::path::PathBuf::from(node.path(&format!("{folder}/{path}")));
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
    }

    /// Shares it, and returns the image's digest.
    pub(super) fn share(&self, node: &Node, name: &str) -> String {
        printed_digest(&try_share(node, name, &self.tar(), &[]))
    }
}

pub(super) fn try_share(node: &Node, name: &str, archive: &[u8], flags: &[&str]) -> Finished {
    fs::write(node.path("image.tar"), archive).unwrap();
    node.run(&[&["share", "--image", name, "image.tar"], flags].concat())
}

pub(super) fn printed_digest(done: &Finished) -> String {
    let printed = done.expect_success("share").stdout.trim();
    printed.split_once('@').unwrap().1.to_owned()
}
