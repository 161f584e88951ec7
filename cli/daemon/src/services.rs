//! The parts of a daemon beside its node: the proxy and the steering.

use std::collections::BTreeMap;

use anyhow::{Context as _, anyhow};
use dfnode_cluster::{SavedRecord, Steering, check_card};
use dfnode_node::Handle;
use dfnode_proxy::Proxy;
use tokio::net::TcpListener;
use tracing::{info, warn};

use crate::config::{Settings, cluster_wide};
use crate::exit::{Exit, ExitError};
use crate::node_config::{proxy_config, system_name};
use crate::settings::ListenAddrOrOff;

/// What runs beside the node.
#[derive(Debug)]
pub(crate) struct Services {
    pub(crate) proxy: Option<Proxy>,
    pub(crate) steering: Steering,
}

/// Their settings, which are checked before anything starts or changes.
#[derive(Debug)]
pub(crate) struct ServicesConfig {
    proxy: Option<dfnode_proxy::Config>,
    pub(crate) steering: dfnode_cluster::Config,
}

impl ServicesConfig {
    /// `roots` are trusted beside those that `settings` name.
    pub(crate) fn of(settings: &Settings, roots: &[Vec<u8>]) -> Result<Self, ExitError> {
        let (values, mut listening) = (&settings.values, settings.clone());
        let proxy_of = |settings| {
            let mut config = proxy_config(settings)?;
            if let Some(config) = &mut config {
                config.cacert.extend_from_slice(roots);
            }
            Ok::<_, ExitError>(config)
        };
        // Preheats read images with these settings even if the proxy is off.
        listening
            .values
            .proxy
            .take_if(|proxy| *proxy == ListenAddrOrOff::Off);
        let steering = dfnode_cluster::Config {
            admins: values.admins(),
            name: values.host_name.clone().unwrap_or_else(system_name),
            labels: values
                .label
                .iter()
                .map(|label| (label.0.clone(), label.1.clone()))
                .collect(),
            upstreams: values.api_upstream.clone(),
            has_parent: !values.parent.is_empty(),
            child_limit: values.child_limit.as_ref().map(|rate| rate.bytes),
            share_limit: values.share_limit.clone().unwrap_or_default(),
            registries: proxy_of(&listening)?
                .ok_or_else(|| anyhow!("the proxy has no settings"))?
                .client(),
            check_setting: cluster_wide::check,
            followed: settings.followed.clone(),
        };
        for key in &values.overridable {
            cluster_wide::check_key(key)
                .map_err(|why| ExitError::usage(format!("overridable: {why}")))?;
        }
        check_card(&steering.name, &steering.labels).map_err(ExitError::usage)?;
        Ok(Self {
            proxy: proxy_of(settings)?,
            steering,
        })
    }
}

impl Services {
    /// `paused` is the proxy of the node before a restart.
    pub(crate) async fn start(
        config: ServicesConfig,
        saved: SavedRecord,
        node_labels: BTreeMap<String, String>,
        settings: &Settings,
        node: Handle,
        paused: Option<Proxy>,
    ) -> Result<Self, ExitError> {
        let steering = Steering::start(saved, config.steering, node_labels, node.clone()).await?;
        let proxy = match config.proxy {
            Some(config) => Some(
                start_proxy(config, settings, node, paused)
                    .await
                    .map_err(|error| ExitError::new(Exit::Other, error))?,
            ),
            None => None,
        };
        Ok(Self { proxy, steering })
    }

    /// Applies the live settings.
    pub(crate) fn update(&self, config: ServicesConfig, settings: &Settings) {
        if let Some((proxy, config)) = self.proxy.as_ref().zip(config.proxy) {
            proxy.update(&config);
            proxy.update_tools(settings.values.tools());
        }
        self.steering.update(config.steering);
    }
}

/// Starts the proxy, and its listener for pods if there is one, or resumes both.
async fn start_proxy(
    config: dfnode_proxy::Config,
    settings: &Settings,
    node: Handle,
    paused: Option<Proxy>,
) -> anyhow::Result<Proxy> {
    if let Some(proxy) = paused {
        return Ok(proxy.resume(&config, node)?);
    }
    let mut proxy = Proxy::start_with(config.clone(), settings.values.tools(), node).await?;
    let upstreams = &settings.values.pod_upstream;
    if let Some(ListenAddrOrOff::At(addr)) = settings.values.pod_proxy {
        let listener = TcpListener::bind(addr).await.with_context(|| {
            format!("cannot listen on {addr} for pods; give another address with --pod-proxy")
        })?;
        info!(listen = %listener.local_addr()?, "serving pods");
        if upstreams.is_empty() {
            warn!(
                "pods can reach nothing through this node; name their upstreams with --pod-upstream"
            );
        }
        proxy.serve_pods(listener, config, upstreams.clone())?;
    } else if !upstreams.is_empty() {
        warn!("--pod-upstream restricts only the clients of --pod-proxy, which is off");
    }
    Ok(proxy)
}
