//! Hosts of one cluster, each with a node, a proxy and clients that trust it.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use dfnode_node::cluster_key::{ClusterKeys, Token};
use dfnode_node::ops::Principal;
use dfnode_node::outbound::trusting;
use dfnode_node::{Config as NodeConfig, Handle, Node};
use dfnode_proxy::{Ca, Config, ListUnshared, Proxy, Tools};
use reqwest::{Client, RequestBuilder, Response, StatusCode};
use tempfile::TempDir;

use crate::registry::{Kind, PublicCa, Registry};

/// Timeout for every wait in these tests.
pub(crate) const TIMEOUT: Duration = Duration::from_mins(1);

pub(crate) struct World {
    pub(crate) public_ca: PublicCa,
    hosts: Vec<Host>,
    folder: TempDir,
}

pub(crate) struct Host {
    node: Option<Node>,
    handle: Handle,
    proxy: Proxy,
    ca: Ca,
}

/// A fully read response.
#[derive(Debug)]
pub(crate) struct Got {
    pub(crate) status: StatusCode,
    pub(crate) headers: reqwest::header::HeaderMap,
    pub(crate) body: Bytes,
}

impl World {
    /// Starts a cluster of `hosts` hosts and waits until they know each other.
    pub(crate) async fn start(hosts: usize) -> Self {
        Self::start_with(hosts, |_| {}).await
    }

    /// The same, with `tune` applied to each proxy's configuration.
    pub(crate) async fn start_with(hosts: usize, tune: impl Fn(&mut Config)) -> Self {
        log();
        let folder = tempfile::tempdir().unwrap();
        let keys = ClusterKeys::new(Token::generate());
        let public_ca = PublicCa::new();
        let mut world = Self {
            public_ca,
            hosts: Vec::new(),
            folder,
        };
        let mut first: Option<SocketAddr> = None;
        for number in 0..hosts {
            let data = world.folder.path().join(number.to_string());
            let mut config = NodeConfig::new(data.clone(), keys.clone());
            config.listen = "127.0.0.1:0".parse().unwrap();
            config.advertise = vec!["127.0.0.1:0".parse().unwrap()];
            config.mdns = false;
            config.join = first
                .iter()
                .map(|addr| addr.to_string().parse().unwrap())
                .collect();
            config.status = None;
            config.control = false;
            config.store.cache_bytes = 1 << 30;
            config.store.free_floor_bytes = 0;
            config.source.cacert = vec![world.public_ca.pem()];
            let node = Node::start(config).await.unwrap();
            first = first.or_else(|| Some(node.listen_addr()));
            let ca = Ca::load_or_create(&data).unwrap();
            let mut config = Config::new(data);
            config.listen = "127.0.0.1:0".parse().unwrap();
            config.cacert = vec![world.public_ca.pem()];
            tune(&mut config);
            let handle = node.handle();
            let proxy = Proxy::start(config, handle.clone()).await.unwrap();
            world.hosts.push(Host {
                node: Some(node),
                handle,
                proxy,
                ca,
            });
        }
        for host in &world.hosts {
            eventually("every node knows every other", async || {
                let status = host.handle.status().await;
                status.ready && status.peers as usize == hosts - 1
            })
            .await;
        }
        world
    }

    pub(crate) async fn registry(&self, kind: Kind) -> Registry {
        Registry::start(&self.public_ca, kind).await
    }

    pub(crate) fn host(&self, number: usize) -> &Host {
        &self.hosts[number]
    }

    pub(crate) fn set_tools(&self, tools: &Tools) {
        for host in &self.hosts {
            host.proxy.update_tools(tools.clone());
        }
    }

    pub(crate) async fn kill_node(&mut self, number: usize) {
        self.hosts[number].node.take().unwrap().kill().await;
    }
}

impl Host {
    pub(crate) fn addr(&self) -> SocketAddr {
        self.proxy.addr()
    }

    pub(crate) const fn proxy(&self) -> &Proxy {
        &self.proxy
    }

    pub(crate) const fn ca(&self) -> &Ca {
        &self.ca
    }

    /// The reasons for which content went past the cluster, with their counts.
    pub(crate) async fn unshared(&self) -> Vec<(String, u64)> {
        let request = ListUnshared::default();
        let rows = self.handle.call(Principal::Program, request).await;
        let rows = rows.unwrap().into_iter();
        rows.map(|row| (row.reason, row.count)).collect()
    }

    pub(crate) const fn node(&self) -> &Handle {
        &self.handle
    }

    /// A client that uses the proxy and trusts its CA but not the registries', so TLS works only when intercepted.
    pub(crate) fn client(&self) -> Client {
        self.client_trusting(self.ca.pem().as_bytes())
    }

    /// A client that goes through the proxy and does not trust it.
    pub(crate) fn untrusting_client(&self, public_ca: &PublicCa) -> Client {
        self.client_trusting(&public_ca.pem())
    }

    fn client_trusting(&self, pem: &[u8]) -> Client {
        let proxy = reqwest::Proxy::all(format!("http://{}", self.addr())).unwrap();
        Client::builder()
            .tls_backend_preconfigured(trusting([pem]).unwrap())
            .proxy(proxy)
            .redirect(reqwest::redirect::Policy::none())
            .timeout(TIMEOUT)
            .build()
            .unwrap()
    }

    /// GETs a URL without credentials.
    pub(crate) async fn get(&self, url: &str) -> Got {
        collect(self.client().get(url)).await.unwrap()
    }

    /// GETs a URL with an `Authorization`.
    pub(crate) async fn get_as(&self, url: &str, who: &str) -> Got {
        collect(self.client().get(url).header("authorization", who))
            .await
            .unwrap()
    }
}

/// Sends a request and reads the answer to its end.
pub(crate) async fn collect(request: RequestBuilder) -> Result<Got, reqwest::Error> {
    let answer: Response = request.send().await?;
    Ok(Got {
        status: answer.status(),
        headers: answer.headers().clone(),
        body: answer.bytes().await?,
    })
}

/// Waits until a condition holds.
pub(crate) async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while !holds().await {
        assert!(
            tokio::time::Instant::now() < deadline,
            "timed out waiting until {what}"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Enables logging if `DFNODE_TEST_LOG` holds a filter.
fn log() {
    if let Ok(filter) = std::env::var("DFNODE_TEST_LOG") {
        let _ = tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_test_writer()
            .try_init();
    }
}
