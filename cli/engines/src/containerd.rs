//! Plans for containerd.
//!
//! - A missing `config_path` is set in `config.toml`, or in the imported file that takes precedence.
//! - Of a list of folders, which is the default from 2.2, the first is used. From 2.1 on the others are removed from
//!   the list if containerd pulls with its transfer service, because that service cannot read a list.
//! - containerd does not allow `config_path` together with `registry.mirrors` or `registry.configs.*.tls`. The node is
//!   then added to the end of each list of mirrors, and to `"*"`.

mod config;
mod installation;
pub(crate) mod layer_access;
mod legacy_registries;
mod planner;

use std::path::{Path, PathBuf};

use toml_edit::{Item, Value};

use self::config::File;
use self::installation::{Installation, SNAP_DATA};
use self::planner::Planner;
use crate::engine::{CONTAINERD_HOSTS_DIR, DOCKER_HOSTS_DIR, Engine, Mode};
use crate::finding::Finding;
use crate::host_files::HostFiles;
use crate::hosts_dir::HostsDir;
use crate::plan::{AffectedPulls, Plan, PlanInput};
use crate::proxy_mode;

/// The snapshotters that fetch layers themselves, and the folders of their settings.
const FETCHING_SNAPSHOTTERS: [(&str, &str); 4] = [
    ("soci", "/etc/soci-snapshotter-grpc"),
    ("stargz", "/etc/containerd-stargz-grpc"),
    ("nydus", "/etc/nydus"),
    ("overlaybd", "/etc/overlaybd"),
];

/// Whether a Kubernetes distribution on the host brings its own containerd.
pub(crate) fn is_bundled(host: &HostFiles) -> bool {
    !Installation::bundled(host).is_empty()
}

/// Returns a plan for each containerd on the host.
pub(crate) fn plans(context: &PlanInput<'_>, mode: Mode) -> Result<Vec<Plan>, Finding> {
    let mut all = Installation::all(&context.host);
    if let Some(folder) = context.hosts_dir {
        let index = all.iter().position(|found| found.hosts_dir == folder);
        return Ok(vec![only_hosts_dir(
            context,
            &all.swap_remove(index.unwrap_or(0)),
            folder,
        )?]);
    }
    let plan = |installation| {
        let mut planner = Planner::new(context, installation, mode)?;
        match mode {
            Mode::Mirror => planner.mirror()?,
            Mode::Proxy => planner.proxy()?,
        }
        Ok(planner.plan)
    };
    let mut plans = all.iter().map(plan).collect::<Result<Vec<_>, Finding>>()?;
    if let Some(last) = plans.last_mut() {
        layer_access::plan(context, last);
    }
    Ok(plans)
}

/// Plans for `--hosts-dir`, which is written even if the configuration cannot be read.
fn only_hosts_dir(
    context: &PlanInput<'_>,
    installation: &Installation,
    folder: &Path,
) -> Result<Plan, Finding> {
    let (mut plan, roots) = match Planner::new(context, installation, Mode::Mirror) {
        Ok(mut planner) => {
            planner.check_reads(folder);
            let roots = planner.roots();
            (planner.plan, roots)
        }
        Err(finding) => {
            let mut plan = Plan::new("containerd", Mode::Mirror);
            plan.manual.push((AffectedPulls::All, finding));
            (plan, Vec::new())
        }
    };
    folders(folder, roots).plan(context, &mut plan)?;
    Ok(plan)
}

fn folders(root: &Path, roots: Vec<PathBuf>) -> HostsDir {
    let mut later: Vec<_> = roots
        .into_iter()
        .skip_while(|other| other != root)
        .skip(1)
        .collect();
    // nerdctl reads docker's folder second, whatever `config_path` is.
    if root == Path::new(CONTAINERD_HOSTS_DIR) {
        later.push(DOCKER_HOSTS_DIR.into());
    }
    HostsDir {
        root: root.to_owned(),
        later,
        ..HostsDir::default()
    }
}

impl Planner<'_> {
    fn proxy(&mut self) -> Result<(), Finding> {
        let Installation {
            distribution,
            service,
            process,
            ..
        } = self.installation;
        if let Some(name) = distribution {
            return Err(Finding::new(
                format!("{name} starts its own containerd"),
                "use --mode mirror",
            ));
        }
        proxy_mode::configure(self.context, &mut self.plan, Engine::Containerd, service)?;
        proxy_mode::check_running(
            self.context,
            &mut self.plan,
            service,
            process.as_ref(),
            None,
        );
        self.plan.notes.push(format!(
            "ctr and nerdctl pull by themselves and need HTTPS_PROXY={}",
            self.context.url()
        ));
        Ok(())
    }

    fn mirror(&mut self) -> Result<(), Finding> {
        let Installation {
            distribution,
            service,
            process,
            hosts_dir,
            ..
        } = self.installation;
        let roots = self.roots();
        let root = roots.first().unwrap_or(hosts_dir).clone();
        let has_endpoints =
            self.config.excludes_config_path().is_some() || self.config.version < (1, 5);
        if !self.plan.has_cri {
            self.plan.notes.push("the CRI plugin is disabled, so Kubernetes does not use this containerd; docker needs `dfnode setup docker`".into());
        } else if has_endpoints {
            self.add_endpoints()?;
        } else if let Some(problem) = self.why_no_root() {
            if let Some(remedy) = self.patch_remedy(&root) {
                self.plan.lacks(AffectedPulls::All, problem, remedy);
            } else {
                let mut file = self.config.registry_file().clone();
                file.set(&["config_path"], root.display().to_string())?;
                let excerpt = config_path_lines(&file, &root);
                self.change(file, problem, excerpt);
            }
        }
        if self.plan.has_cri {
            self.check_details();
        }
        if !(self.plan.has_cri && has_endpoints) {
            folders(&root, roots).plan(self.context, &mut self.plan)?;
            self.plan.notes.push(format!(
                "ctr uses mirrors only with --hosts-dir {}",
                root.display()
            ));
        }
        if *distribution == Some("Talos") {
            self.plan.notes.push(format!(
                "Talos discards these files at a reboot; to keep the mirror, {}",
                self.generated_remedy().unwrap_or_default()
            ));
        }
        proxy_mode::check_beside_mirror(self.context, &mut self.plan, service, process.as_ref());
        Ok(())
    }

    /// Returns the folders that `config_path` names.
    fn roots(&self) -> Vec<PathBuf> {
        let named = self.config.config_path().replace("${SNAP_DATA}", SNAP_DATA);
        if named.is_empty() && self.config.version >= (2, 2) {
            return vec![CONTAINERD_HOSTS_DIR.into(), DOCKER_HOSTS_DIR.into()];
        }
        named
            .split(':')
            .filter(|root| !root.is_empty())
            .map(|root| Path::new("/").join(root))
            .collect()
    }

    /// Returns why Kubernetes pulls use no `hosts.toml` at all.
    fn why_no_root(&self) -> Option<String> {
        let file = self.config.registry_file();
        let (path, plugin) = (file.path.display(), file.plugin);
        let count = self.roots().len();
        if let Some(setting) = self.config.excludes_config_path() {
            Some(format!("{path} has {setting}, which excludes config_path"))
        } else if count == 1 || count > 1 && self.config.reads_several_roots() {
            None
        } else if self.config.config_path().is_empty() {
            Some(format!(
                "config_path of the plugin {plugin} is empty or not set in {path}, so Kubernetes pulls use no mirror"
            ))
        } else {
            Some(format!(
                "config_path in {path} names several folders, and from containerd 2.1 Kubernetes pulls then use none of them"
            ))
        }
    }

    /// Says how to set `config_path`, if the distribution takes it from a patch.
    fn patch_remedy(&self, root: &Path) -> Option<String> {
        let is_allowed = self.config.excludes_config_path().is_none();
        let folder = self.installation.patches.filter(|_| is_allowed)?;
        Some(format!(
            "put the line `version` of {} and {} in {folder}/dfnode.toml, then: {}",
            self.installation.config.display(),
            config_path_lines(self.config.registry_file(), root).replace('\n', " "),
            self.installation.restart
        ))
    }

    /// Reports if containerd does not take its mirrors from `folder`.
    fn check_reads(&mut self, folder: &Path) {
        let (host, main) = (&self.context.host, &self.installation.config);
        let lines = config_path_lines(self.config.registry_file(), folder).replace('\n', " ");
        let remedy = match self.config.excludes_config_path() {
            Some(_) => "run `dfnode setup containerd --write` on the host".to_owned(),
            None => format!(
                "set {lines} and restart containerd, or run `dfnode setup containerd --write` on the host"
            ),
        };
        let generated = self
            .patch_remedy(folder)
            .or_else(|| self.generated_remedy());
        let unread = |why: &str| format!("containerd will not read {}: {why}", folder.display());
        if !host.has(main) {
            let problem = format!(
                "containerd will not read {} unless config_path names it, and {} is missing or not mounted",
                folder.display(),
                main.display()
            );
            self.plan.lacks(AffectedPulls::All, problem, remedy);
        } else if !self.plan.has_cri {
            self.plan.lacks(
                AffectedPulls::All,
                unread("its CRI plugin is disabled"),
                "remove it from disabled_plugins and restart containerd",
            );
        } else if folder == Path::new(CONTAINERD_HOSTS_DIR) && self.config.may_read_default_roots()
        {
            self.plan.condition = Some("its version is 2.2 or later");
            self.plan.notes.push(format!(
                "containerd's version is not visible here; if it is older than 2.2, {}",
                generated.unwrap_or(remedy)
            ));
        } else if let Some(why) = self.why_no_root() {
            self.plan.lacks(
                AffectedPulls::All,
                unread(&why),
                generated.unwrap_or(remedy),
            );
        } else if let Some(first) = self
            .roots()
            .first()
            .filter(|first| host.locate(first) != host.locate(folder))
        {
            let why = format!("its config_path starts with {}", first.display());
            self.plan.lacks(
                AffectedPulls::All,
                unread(&why),
                "give that folder as --hosts-dir, or as containerd.hostsDir in the Helm chart",
            );
        }
        self.check_details();
    }

    /// Reports what can keep pulls from a mirror that the configuration names.
    fn check_details(&mut self) {
        let host = &self.context.host;
        let main = &self.config.files[0].path;
        let is_read = |path: &PathBuf| self.config.files.iter().any(|file| file.path == *path);
        for path in host.list(main.with_file_name("conf.d"), ".toml") {
            if !is_read(&path) && host.text(&path).contains("registry") {
                self.plan.notes.push(format!(
                    "containerd does not read {}, because `imports` in {} does not name it",
                    path.display(),
                    main.display()
                ));
            }
        }
        if self.roots().len() > 1 && self.config.may_read_no_list() {
            self.plan.condition = Some("its version is older than 2.1");
            self.plan.notes.push("config_path names several folders; if this containerd is 2.1 or later, Kubernetes pulls use none of them".into());
        }
        self.check_running();
        self.check_passwords();
        self.check_headers();
        self.check_snapshotter();
    }

    /// Reports the headers by which the node tells containerd's requests from those of a pin. Their values may be secret.
    fn check_headers(&mut self) {
        for name in self.config.registries("headers").into_keys() {
            if (self.context.is_credential)(name) {
                self.plan.caveats.push((AffectedPulls::Layers, format!(
                    "registry.headers has {name}, which a pin does not send, so pulls of pinned images may fail while their registry is down; remove that header unless a registry needs it"
                )));
            }
        }
    }

    /// Reports a snapshotter that may not use containerd's mirrors.
    fn check_snapshotter(&mut self) {
        let (host, node) = (&self.context.host, self.context.proxy.to_string());
        let chosen = self
            .config
            .image_setting("snapshotter")
            .and_then(Item::as_str);
        let names_node = |path: &PathBuf| host.text(path).contains(&node);
        for (name, folder) in FETCHING_SNAPSHOTTERS {
            if chosen == Some(name) && !host.list(folder, "").iter().any(names_node) {
                self.plan.caveats.push((AffectedPulls::Some, format!(
                    "the snapshotter {name} fetches layers itself, and those are shared only if its own settings in {folder} lead to {node}"
                )));
            }
        }
    }

    /// Reports a daemon that has not loaded its configuration. It reads `hosts.toml` at each pull.
    fn check_running(&mut self) {
        let (host, restart) = (&self.context.host, &self.installation.restart);
        let path = &self.config.registry_file().path;
        let is_pending = self.plan.pending().any(|change| change.path == *path);
        match &self.installation.process {
            Some(process)
                if is_pending
                    || self
                        .config
                        .files
                        .iter()
                        .any(|file| process.predates(host, &file.path)) =>
            {
                self.plan.needs_restart(restart);
            }
            None if self.plan.changes.iter().any(|change| change.path == *path) => {
                self.plan.needs_start(host, restart);
            }
            None if !host.has("/proc/1") => self.plan.notes.push(format!("the host's processes are not visible; containerd needs a restart if {} has changed since it started", path.display())),
            Some(_) | None => {}
        }
    }
}

fn config_path_lines(file: &File, root: &Path) -> String {
    format!(
        "[plugins.\"{}\".registry]\nconfig_path = {}",
        file.plugin,
        Value::from(root.display().to_string())
    )
}
