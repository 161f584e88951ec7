//! Builds the node and proxy configurations from the settings, and classifies start errors.

use std::net::SocketAddr;
use std::num::NonZeroU8;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Context, anyhow};
use dfnode_base::redact;
use dfnode_cluster::StatusTls;
use dfnode_gossip::Zone;
use dfnode_node::cluster_key::{ClusterKeys, Token};
use dfnode_node::control::{ListenError, SOCKET_NAME};
use dfnode_node::disk::is_full;
use dfnode_node::folder;
use dfnode_node::get::Role;
use dfnode_node::identity::IdentityError;
use dfnode_node::limits::ByteSize;
use dfnode_node::parent::ParentConfig;
use dfnode_node::store::{OpenError, StoreConfig, disk_bytes};
use dfnode_node::{Config, Handle, StartError, StartOptions};
use dfnode_proxy::{Config as ProxyConfig, HUB_PATH, MODELSCOPE_PATH, Proxy};
use rustix::io::Errno;
use tokio::net::TcpSocket;

use crate::config::{
    DEFAULT_LISTEN, FOLDER_MODE, SettingOrigin, Settings, absolute, certificates, routes,
};
use crate::exit::{Exit, ExitError};
use crate::key::Membership;
use crate::node_runtime;
use crate::settings::{DurationValue, ListenAddrOrOff, NodeArgs};

/// Creates the data folder if it is missing.
pub fn make_folder(data: &Path) -> Result<(), ExitError> {
    folder::make_trusted(data, FOLDER_MODE).with_context(|| {
        format!(
            "cannot use {} as the node's folder; give another with --data",
            data.display()
        )
    })?;
    Ok(())
}

/// Adds the remedy if access was denied and the data folder is another user's, as when a pod follows the package.
pub(crate) fn name_owner(mut failure: ExitError, data: &Path) -> ExitError {
    let mut causes = failure.error.chain();
    let is_denied = causes.any(|cause| {
        let errno = cause.downcast_ref().and_then(Errno::from_io_error);
        errno == Some(Errno::ACCESS)
    });
    let user = rustix::process::geteuid().as_raw();
    let mut owners = [data.join("cache"), data.to_owned()]
        .into_iter()
        .filter_map(|path| Some(path.metadata().ok()?.uid()));
    if let Some(owner) = owners.find(|owner| is_denied && *owner != user) {
        let (error, data) = (&failure.error, data.display());
        failure.error = anyhow!(
            "{error:#}\nThe files in {data} belong to user {owner}, and this node runs as user {user}. \
             Stop that user's node (the package's: `systemctl disable --now dfnode`) and run `chown -R {user} {data}` \
             on the host, or name another folder with --data (in the chart: dataDir)."
        );
    }
    failure
}

/// The settings that a node needs at its start, besides [`node_config`].
pub fn start_options(settings: &Settings, role: Role) -> Result<StartOptions, ExitError> {
    let mut options = StartOptions::new(routes(settings, role)?);
    settings.values.set_start_options(&mut options);
    if let Some(named) = &settings.values.extra_socket
        && role == Role::Daemon
    {
        // The flag may name the socket itself.
        let folder = named.parent().filter(|_| named.ends_with(SOCKET_NAME));
        options.extra_socket = Some(absolute(folder.unwrap_or(named)));
    }
    if role == Role::Daemon {
        options.parents = parent_config(settings)?;
        options.status_tls = status_tls(&settings.values)?;
    }
    Ok(options)
}

/// Gives a running node its live settings, whether or not it is a daemon or has a proxy.
pub async fn apply_live(values: &NodeArgs, config: &Config, node: &Handle) {
    let hubs = [
        (HUB_PATH, &values.hub_upstream),
        (MODELSCOPE_PATH, &values.modelscope_upstream),
    ];
    let hubs = hubs
        .iter()
        .filter_map(|(path, hub)| Some((*path, hub.as_ref()?.to_string())))
        .collect();
    let proxies = proxy_addresses(values);
    node.sources().own_listeners().configure(hubs, &proxies);
    node.update(|settings| *settings = values.live(config))
        .await;
}

/// The addresses at which the proxies of a daemon with these settings listen.
fn proxy_addresses(values: &NodeArgs) -> Vec<SocketAddr> {
    let mut addresses = Vec::from_iter(values.proxy.is_none().then_some(DEFAULT_LISTEN));
    for proxy in [&values.proxy, &values.pod_proxy] {
        if let Some(ListenAddrOrOff::At(address)) = proxy {
            addresses.push(*address);
        }
    }
    addresses
}

/// Reads the token for the node's parents, if it has any.
pub fn parent_config(settings: &Settings) -> Result<Option<ParentConfig>, ExitError> {
    let values = &settings.values;
    if values.parent.is_empty() {
        return Ok(None);
    }
    let Some(file) = values.parent_token_file.as_deref().map(absolute) else {
        return Err(ExitError::usage(
            "--parent needs --parent-token-file; `dfnode access grant NAME --role viewer` prints a token in the parent's cluster",
        ));
    };
    let unusable =
        |error| ExitError::usage(format!("cannot use {}: {error}", redact::file_name(&file)));
    let config = ParentConfig::new(values.parent.clone(), file.clone());
    config.map(Some).map_err(unusable)
}

/// The status page's certificate, if it has one.
pub(crate) fn status_tls(values: &NodeArgs) -> Result<Option<StatusTls>, ExitError> {
    match (&values.status_cert, &values.status_key) {
        (None, None) => Ok(None),
        (None, Some(_)) => Err(ExitError::usage("--status-key needs --status-cert")),
        (Some(certificate), key) => {
            let loaded =
                dfnode_cluster::status_tls(certificate, key.as_ref().unwrap_or(certificate));
            loaded.map(Some).map_err(ExitError::usage)
        }
    }
}

/// The configuration of a node that `settings` describe.
pub fn node_config(
    settings: &Settings,
    membership: Membership,
    role: Role,
) -> Result<Config, ExitError> {
    let values = &settings.values;
    let is_alone = matches!(membership, Membership::Alone);
    let keys = match membership {
        Membership::Keyed(keys, _) => keys,
        Membership::Open => ClusterKeys::open(),
        // A random key keeps all other nodes out.
        Membership::Alone => ClusterKeys::new(Token::generate()),
    };
    let mut config = Config::new(settings.data.clone(), keys);
    config.role = role;
    if role == Role::Embedded {
        // An embedded node dials its peers. On the default port it would block another user's daemon.
        config.listen.set_port(0);
    }
    set(&mut config.listen, values.listen);
    config.advertise = values
        .advertise
        .iter()
        .map(|address| SocketAddr::new(address.ip, address.port.unwrap_or(0)))
        .collect();
    config.join = values
        .join
        .iter()
        .map(|member| member.target.clone())
        .collect();
    config.join_file.clone_from(&values.join_file);
    config.mdns = !is_alone && values.no_mdns != Some(true);
    if let Some(zone) = &values.zone {
        config.labels.zone =
            Zone::try_new(zone).map_err(|error| ExitError::new(Exit::Usage, error))?;
    }
    set(&mut config.labels.leech, values.leech);
    set(
        &mut config.tracker.source_readers,
        values
            .source_concurrency
            .map(|readers| readers.get().into()),
    );
    config.store = store_config(settings)?;
    config.limits.total = values.total_limit.as_ref().map(|rate| rate.bytes);
    config.limits.task = values.local_limit.as_ref().map(|rate| rate.bytes);
    set(&mut config.max_age, values.max_age.map(|span| span.0));
    if let Some(path) = &values.cacert {
        let pem = certificates(path).map_err(|error| ExitError::new(Exit::Usage, error))?;
        config.source.cacert.push(pem);
    }
    match values.status {
        Some(ListenAddrOrOff::At(address)) => config.status = Some(address),
        Some(ListenAddrOrOff::Off) => config.status = None,
        None => {}
    }
    Ok(config)
}

/// Returns the proxy's configuration, or `None` if the proxy is off.
pub fn proxy_config(settings: &Settings) -> Result<Option<ProxyConfig>, ExitError> {
    let values = &settings.values;
    let mut config = ProxyConfig::new(settings.data.clone());
    match values.proxy {
        Some(ListenAddrOrOff::Off) if matches!(values.pod_proxy, Some(ListenAddrOrOff::At(_))) => {
            return Err(ExitError::usage(
                "--pod-proxy needs the proxy; leave out `--proxy off`",
            ));
        }
        Some(ListenAddrOrOff::Off) => return Ok(None),
        Some(ListenAddrOrOff::At(address)) => config.listen = address,
        None => {}
    }
    config.registries.clone_from(&values.registry);
    config.rules.clone_from(&values.proxy_rule);
    set(&mut config.prefetch, values.prefetch);
    set(&mut config.mirror_upstream, values.mirror_upstream.clone());
    if let Some(path) = &values.cacert {
        let pem = certificates(path).map_err(|error| ExitError::new(Exit::Usage, error))?;
        config.cacert.push(pem);
    }
    Ok(Some(config))
}

/// Starts a proxy on a bound `socket`, for a node that is no daemon.
pub fn start_proxy_at(
    socket: TcpSocket,
    settings: &Settings,
    node: Handle,
) -> Result<Proxy, ExitError> {
    const BACKLOG: u32 = 1024;
    let config = proxy_config(settings)?.context("the setting `proxy` is off")?;
    let (listener, tools) = (socket.listen(BACKLOG)?, settings.values.tools());
    Ok(Proxy::start_on(listener, config, tools, node)?)
}

/// Whether the start failed because another process has locked the data folder.
pub const fn is_folder_in_use(error: &StartError) -> bool {
    matches!(error, StartError::Store(OpenError::InUse { .. }))
}

/// Whether the start failed because of the folder's file system, or because a node on another host uses the folder.
/// Ownership and permission errors do not count: the user should fix those.
pub fn is_folder_unusable(error: &StartError) -> bool {
    let source = match error {
        StartError::Store(OpenError::InUseElsewhere { .. }) => return true,
        StartError::Folder { source, .. }
        | StartError::Identity(IdentityError::File { source, .. })
        | StartError::Store(OpenError::Folder { source, .. })
        | StartError::Control(ListenError::Io { source, .. }) => source,
        StartError::Identity(_)
        | StartError::Store(_)
        | StartError::Bind(_)
        | StartError::Source(_)
        | StartError::Status { .. } => return false,
    };
    // Only OS errors have an errno; dfnode's own checks do not.
    let errno = source.raw_os_error();
    is_full(source.kind()) || errno.is_some_and(|errno| errno != Errno::ACCESS.raw_os_error())
}

/// The limits of the cache that `settings` describe.
pub fn store_config(settings: &Settings) -> Result<StoreConfig, ExitError> {
    // The folder may not exist yet, so use its nearest existing ancestor.
    let data = absolute(&settings.data);
    let there = data
        .ancestors()
        .find(|folder| folder.exists())
        .unwrap_or(&data);
    let disk = StoreConfig::for_disk_of(there);
    let mut config = disk.with_context(|| format!("cannot use {}", there.display()))?;
    if let Some(size) = settings.values.cache_size {
        config.cache_bytes = size.0;
        config.spare_bytes = None;
    }
    if let Some(keep_free) = settings.values.keep_free {
        let (total, _free) = disk_bytes(there)?;
        config.free_floor_bytes = keep_free.of(total);
        // What an operator sets for the cluster is a hard floor, even on the hosts of the chart.
        if let Some(in_use) = settings.values.keep_free_in_use
            && !matches!(settings.origin("keep-free"), SettingOrigin::Cluster(_))
        {
            config.free_floor_bytes = config.free_floor_bytes.min(in_use.of(total));
        }
    }
    config.writers = node_runtime::store_writers();
    config.idle_ttl = settings.values.cache_ttl.map(|span| span.0);
    Ok(config)
}

/// Returns the defaults that can be expressed as settings.
pub fn defaults(settings: &Settings) -> Result<NodeArgs, ExitError> {
    let alone = Membership::Alone;
    let mut unset = settings.clone();
    unset.values = NodeArgs::default();
    let config = node_config(&unset, alone, Role::Daemon)?;
    let proxy = ProxyConfig::new(settings.data.clone());
    Ok(NodeArgs {
        data: Some(settings.data.clone()),
        listen: Some(config.listen),
        status: config.status.map(ListenAddrOrOff::At),
        proxy: Some(ListenAddrOrOff::At(proxy.listen)),
        prefetch: Some(proxy.prefetch),
        mirror_upstream: Some(proxy.mirror_upstream),
        host_name: Some(system_name()),
        leech: Some(config.labels.leech),
        cache_size: Some(ByteSize(config.store.cache_bytes)),
        source_concurrency: u8::try_from(config.tracker.source_readers)
            .ok()
            .and_then(NonZeroU8::new),
        max_age: Some(DurationValue(config.max_age)),
        ..NodeArgs::constant_defaults()
    })
}

/// The host's name, in the letters that a name may have.
pub(crate) fn system_name() -> String {
    let name = rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned();
    let name = name.replace(
        |it: char| !it.is_ascii_alphanumeric() && !".-_".contains(it),
        "",
    );
    if name.is_empty() {
        "unnamed".to_owned()
    } else {
        name
    }
}

fn set<T>(target: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *target = value;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::loaded;

    #[test]
    fn an_unset_proxy_has_the_default_address() {
        assert_eq!(proxy_addresses(&NodeArgs::default()), [DEFAULT_LISTEN]);
    }

    #[test]
    fn an_embedded_node_avoids_the_default_port() {
        let port = |file: &str, role| {
            let config = node_config(&loaded(file, &[]), Membership::Alone, role);
            config
                .map_err(|failure| failure.error)
                .unwrap()
                .listen
                .port()
        };
        assert_eq!(port("", Role::Daemon), 65000);
        assert_eq!(port("", Role::Embedded), 0);
        assert_eq!(port("listen = '[::]:7000'", Role::Embedded), 7000);
    }
}
