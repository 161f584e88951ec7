//! The older registry settings in `config.toml`: `mirrors`, `configs` and `auths`.

use std::path::Path;

use toml_edit::{Array, Item};

use super::planner::Planner;
use crate::documents::{self, strings};
use crate::finding::Finding;
use crate::hosts_dir;
use crate::hosts_file::{Obstacle, is_plain_http, is_registry};
use crate::plan::Scope;

impl Planner<'_> {
    /// Makes the node the first endpoint in `registry.mirrors`, where `config_path` cannot be used.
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
                    Scope::Some,
                    Obstacle::Insecure.finding(registry, &file.path),
                ));
            } else if !endpoints
                .first()
                .is_some_and(|first| self.context.is_node(first))
            {
                endpoints.retain(|url| !self.context.is_node(url));
                if endpoints.iter().any(|url| !is_registry(url, registry)) {
                    self.plan.notes.push(hosts_dir::fallback_note(registry));
                }
                endpoints.insert(0, &url);
                file.set(
                    &["mirrors", registry, "endpoint"],
                    Array::from_iter(endpoints),
                )?;
                lines.push(format!(
                    "\"{url}\" as the first endpoint of registry.mirrors.\"{registry}\""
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
                "{cause} excludes config_path, and the node is not the first endpoint in {}",
                file.path.display()
            );
            self.change(file, problem, lines.join("\n"));
        }
        Ok(())
    }

    fn check_tls(&mut self, source: &Path) {
        for (registry, config) in self.config.registries("configs") {
            let tls = |key| documents::get(config, &["tls", key]);
            let file = |key| {
                tls(key)
                    .and_then(Item::as_str)
                    .filter(|path| !path.is_empty())
            };
            if tls("insecure_skip_verify").and_then(Item::as_bool) == Some(true) {
                self.plan
                    .manual
                    .push((Scope::Some, Obstacle::Insecure.finding(registry, source)));
            } else if file("cert_file").is_some() {
                self.plan
                    .manual
                    .push((Scope::Some, Obstacle::Credentials.finding(registry, source)));
            } else if let Some(authority) = file("ca_file") {
                hosts_dir::share_authorities(
                    self.context,
                    &mut self.plan,
                    registry,
                    &[authority.into()],
                );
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
                Obstacle::Credentials.finding(registry, &self.config.registry_file().path);
            self.plan.manual.push((Scope::Some, finding));
        }
    }
}
