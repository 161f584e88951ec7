//! The older registry settings in `config.toml`: `mirrors`, `configs` and `auths`.

use std::path::Path;

use toml_edit::{Array, Item};

use super::planner::Planner;
use crate::config_formats::{self, strings};
use crate::finding::Finding;
use crate::hosts_file::{UnservedReason, is_plain_http, is_registry, server_name};
use crate::plan::AffectedPulls;
use crate::registry_ca_import;

impl Planner<'_> {
    /// Adds the node to `registry.mirrors`, where `config_path` cannot be used.
    ///
    /// An endpoint has no headers that could name mirrors to the node, so those stay ahead of it.
    pub(super) fn add_endpoints(&mut self) -> Result<(), Finding> {
        let mut file = self.config.registry_file().clone();
        let setting = self.config.excludes_config_path();
        if let Some(setting) = setting.filter(|_| !self.config.config_path().is_empty()) {
            return Err(Finding::new(
                format!(
                    "{} has both {setting} and config_path, so containerd's CRI plugin does not start",
                    file.path.display()
                ),
                "remove one of them",
            ));
        }
        let url = self.context.url();
        let mut mirrors = self.config.registries("mirrors");
        let none = Item::None;
        mirrors.entry("*").or_insert(&none);
        let mut lines = Vec::new();
        for (registry, mirror) in mirrors {
            let mut endpoints = strings(mirror.get("endpoint"));
            if endpoints
                .iter()
                .any(|url| is_registry(url, registry) && is_plain_http(url))
            {
                self.plan.manual.push((
                    AffectedPulls::Some,
                    UnservedReason::Insecure.finding(registry, &file.path),
                ));
                continue;
            }
            let is_node = |url: &&str| self.context.is_node(url);
            let ahead = endpoints
                .iter()
                .take_while(|url| !is_node(url) && !is_registry(url, registry));
            let names: Vec<_> = ahead
                .map(|url| server_name(url).unwrap_or_default())
                .collect();
            if !names.is_empty() {
                self.plan.lacks(
                    AffectedPulls::Some,
                    format!(
                        "images of {registry} are not shared if they come from {}, because the node cannot read through registry.mirrors",
                        names.join(" or ")
                    ),
                    "replace registry.mirrors by config_path and hosts.toml files, then run setup again",
                );
            }
            if !endpoints.get(names.len()).is_some_and(is_node) {
                endpoints.retain(|url| !is_node(url));
                endpoints.insert(names.len(), &url);
                file.set(
                    &["mirrors", registry, "endpoint"],
                    Array::from_iter(endpoints),
                )?;
                lines.push(format!(
                    "\"{url}\" as an endpoint of registry.mirrors.\"{registry}\""
                ));
            }
        }
        self.check_tls(&file.path);
        self.plan.notes.push(
            "registry.mirrors applies to Kubernetes and crictl, not to ctr and nerdctl".into(),
        );
        if !lines.is_empty() {
            let cause = setting.unwrap_or("a containerd older than 1.5");
            let problem = format!(
                "{cause} excludes config_path, and the node is missing among the endpoints in {}",
                file.path.display()
            );
            self.change(file, problem, lines.join("\n"));
        }
        Ok(())
    }

    fn check_tls(&mut self, source: &Path) {
        for (registry, config) in self.config.registries("configs") {
            let tls = |key| config_formats::get(config, &["tls", key]);
            let file = |key| {
                tls(key)
                    .and_then(Item::as_str)
                    .filter(|path| !path.is_empty())
            };
            if tls("insecure_skip_verify").and_then(Item::as_bool) == Some(true) {
                self.plan.manual.push((
                    AffectedPulls::Some,
                    UnservedReason::Insecure.finding(registry, source),
                ));
            } else if file("cert_file").is_some() {
                self.plan.manual.push((
                    AffectedPulls::Some,
                    UnservedReason::Credentials.finding(registry, source),
                ));
            } else if let Some(authority) = file("ca_file") {
                let (server, files) = (server_name(registry), [authority.into()]);
                let plan = &mut self.plan;
                registry_ca_import::share(self.context, plan, registry, server.as_deref(), &files);
            }
        }
    }

    /// Reports passwords in the configuration, which containerd sends only to the host that they are listed under.
    pub(super) fn check_passwords(&mut self) {
        let mut registries = self.config.registries("configs");
        registries.retain(|_, config| config.get("auth").is_some());
        registries.extend(self.config.registries("auths"));
        for registry in registries.keys() {
            let finding =
                UnservedReason::Credentials.finding(registry, &self.config.registry_file().path);
            self.plan.manual.push((AffectedPulls::Some, finding));
        }
    }
}
