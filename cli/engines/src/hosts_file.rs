//! One registry's `hosts.toml`, which lists its mirrors in the order in which they are tried.

mod entry;
mod mirror_chain;
mod node_table;

use std::path::{Path, PathBuf};

use toml_edit::{Array, DocumentMut, Item, TableLike, Value};

use self::entry::ServerEntry;
pub(crate) use self::entry::{is_loopback, is_plain_http, is_registry, server_name};
pub(crate) use self::mirror_chain::{MirrorChain, UnservedReason};
use self::node_table::{MIRROR_HEADER, NodeTable, REGISTRY_HEADER};
use crate::config_formats::{self, entries};
use crate::engine::HOSTS_FILE;
use crate::finding::Finding;
use crate::host_files::HostFiles;
use crate::plan::PlanInput;

/// The settings in one registry's folder.
pub(crate) struct HostsFile {
    folder: PathBuf,
    document: DocumentMut,
}

impl HostsFile {
    /// Reads a folder. Its certificate files count only without a `hosts.toml`, so they become settings.
    pub(crate) fn load(host: &HostFiles, folder: &Path) -> Result<Self, Finding> {
        let path = folder.join(HOSTS_FILE);
        let mut document = config_formats::toml(&path, &host.read(&path)?.unwrap_or_default())?;
        let name = |path: &PathBuf| path.display().to_string();
        let pair = |certificate: &PathBuf| -> Array {
            let key = Some(certificate.with_extension("key")).filter(|key| host.has(key));
            [name(certificate), key.as_ref().map_or_default(name)]
                .into_iter()
                .collect()
        };
        let authorities: Array = host.list(folder, ".crt").iter().map(name).collect();
        let clients: Array = host.list(folder, ".cert").iter().map(pair).collect();
        for (key, files) in [("ca", authorities), ("client", clients)] {
            if !files.is_empty() && !document.contains_key("host") && !document.contains_key(key) {
                document.insert(key, files.into());
            }
        }
        Ok(Self {
            folder: folder.to_owned(),
            document,
        })
    }

    /// Makes its paths absolute, so that it works in another folder.
    pub(crate) fn relocate(&mut self) {
        make_absolute(self.document.as_table_mut(), &self.folder);
        // containerd 1.6 ignores a file without this table.
        self.document.entry("host").or_insert_with(toml_edit::table);
    }

    /// Adds a mirror as docker uses one from `registry-mirrors`: with the registry's certificates.
    pub(crate) fn add_mirror(&mut self, url: &str, is_insecure: bool) -> Result<(), Finding> {
        let mut settings = vec![("capabilities", Value::from_iter(["pull", "resolve"]))];
        settings.extend(is_insecure.then(|| ("skip_verify", true.into())));
        for key in ["ca", "client"] {
            let files = self.document.get(key).and_then(Item::as_value);
            settings.extend(files.map(|files| (key, files.clone())));
        }
        let path = self.folder.join(HOSTS_FILE);
        for (key, value) in settings {
            config_formats::set(&path, &mut self.document, &["host", url, key], value)?;
        }
        Ok(())
    }

    pub(crate) fn has_mirrors(&self) -> bool {
        !self.mirrors().is_empty()
    }

    /// Whether the engine asks anybody but the node and the registry that an image names.
    pub(crate) fn has_other_mirrors(&self, context: &PlanInput<'_>) -> bool {
        let mut all = self.mirrors().into_iter().chain([self.server()]);
        all.any(|entry| !entry.url.is_empty() && !context.is_node(entry.url))
    }

    fn mirrors(&self) -> Vec<ServerEntry<'_>> {
        mirrors(&self.document)
    }

    /// Returns the entry that the engine tries after the mirrors.
    fn server(&self) -> ServerEntry<'_> {
        let url = self.document.get("server").and_then(Item::as_str);
        ServerEntry {
            url: url.unwrap_or_default(),
            settings: self.document.as_item(),
        }
    }

    /// Returns the node's entry, and how many come before it.
    fn node(&self, context: &PlanInput<'_>) -> Option<(usize, ServerEntry<'_>)> {
        let mut all = self.mirrors().into_iter().enumerate();
        all.find(|(_, entry)| context.is_node(entry.url) && entry.can("pull"))
    }

    /// Whether the engine asks the node first.
    pub(crate) fn starts_with_node(&self, context: &PlanInput<'_>) -> bool {
        matches!(self.node(context), Some((0, _)))
    }

    /// Whether the node's table is where and what `route` needs.
    pub(crate) fn follows(&self, context: &PlanInput<'_>, route: &MirrorChain) -> bool {
        self.node(context).is_some_and(|(position, entry)| {
            position == route.position && NodeTable::read(entry) == self.table(context, route)
        })
    }

    fn table(&self, context: &PlanInput<'_>, route: &MirrorChain) -> NodeTable {
        let present = self.node(context).map(|(_, entry)| NodeTable::read(entry));
        present
            .unwrap_or_else(|| NodeTable::new(context.url()))
            .following(route)
    }

    /// Returns the essential lines of the node's table.
    pub(crate) fn excerpt(&self, context: &PlanInput<'_>, route: &MirrorChain) -> String {
        self.table(context, route).excerpt()
    }

    pub(crate) fn text(&self) -> String {
        self.document.to_string()
    }

    /// Returns the text with the node's table for `route`.
    pub(crate) fn with_node(
        mut self,
        context: &PlanInput<'_>,
        route: &MirrorChain,
    ) -> Result<String, Finding> {
        let table = self.table(context, route).text();
        if let Some(mirrors) = self.document.get_mut("host").and_then(Item::as_table_mut) {
            mirrors.retain(|url, _| !context.is_node(url));
            mirrors.set_implicit(true);
        }
        let old = self.text();
        let (head, rest) = old.split_at(end_of_mirrors(&old, route.position));
        let end = if head.is_empty() || head.ends_with('\n') {
            ""
        } else {
            "\n"
        };
        let text = format!("{head}{end}{table}{rest}");
        match text.parse::<DocumentMut>() {
            Ok(_) => Ok(text),
            Err(_) => Err(Finding::new(
                format!(
                    "cannot add a mirror to {}",
                    self.folder.join(HOSTS_FILE).display()
                ),
                "write each of its mirrors as a table, [host.\"URL\"]",
            )),
        }
    }
}

/// Whether `text` is a `hosts.toml` with headers that may hold a password.
pub(crate) fn may_hold_secrets(text: &str) -> bool {
    text.parse::<DocumentMut>().is_ok_and(|document| {
        let mut headers = entries(document.get("header"));
        headers.extend(
            mirrors(&document)
                .into_iter()
                .flat_map(ServerEntry::headers),
        );
        let is_plain = |name: &str| [MIRROR_HEADER, REGISTRY_HEADER].contains(&name);
        !headers.iter().all(|(name, _)| is_plain(name))
    })
}

fn mirrors(document: &DocumentMut) -> Vec<ServerEntry<'_>> {
    let all = entries(document.get("host")).into_iter();
    all.map(|(url, settings)| ServerEntry { url, settings })
        .collect()
}

/// Returns the last place for a table in `text` with at most `count` mirrors before it.
fn end_of_mirrors(text: &str, count: usize) -> usize {
    // A bracket starts a table unless the text before it is incomplete, as inside an array.
    let fits = |at: &usize| {
        let (head, rest) = text.split_at(*at);
        (rest.is_empty() || rest.trim_start_matches([' ', '\t']).starts_with('['))
            && head.parse().is_ok_and(|head| mirrors(&head).len() <= count)
    };
    let starts = text.match_indices('\n').map(|(at, _)| at + 1);
    let mut places = std::iter::once(0).chain(starts).chain([text.len()]);
    let mut at = places.rfind(fits).unwrap_or(text.len());
    // A comment directly above the next table belongs to it, unless it starts the file.
    while let Some((above, line)) = text[..at]
        .strip_suffix('\n')
        .and_then(|head| head.rsplit_once('\n'))
        && line.starts_with('#')
    {
        at = above.len() + 1;
    }
    at
}

fn make_absolute(table: &mut dyn TableLike, folder: &Path) {
    fn paths(value: &mut Value, folder: &Path) {
        if let Some(name) = value.as_str().filter(|name| !name.is_empty()) {
            *value = folder.join(name).display().to_string().into();
        } else if let Some(values) = value.as_array_mut() {
            values.iter_mut().for_each(|value| paths(value, folder));
        }
    }
    for (key, item) in table.iter_mut() {
        if let Some(inner) = item.as_table_like_mut() {
            make_absolute(inner, folder);
        } else if let ("ca" | "client", Some(value)) = (key.get(), item.as_value_mut()) {
            paths(value, folder);
        }
    }
}
