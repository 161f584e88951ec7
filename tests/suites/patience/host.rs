//! A daemon in the story's runtime, and its callers. `get` and `pin` send the commands' requests to its control socket.

use std::future::pending;
use std::net::SocketAddr;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dfnode_base::private_file;
use dfnode_cluster::commands::WithKey;
use dfnode_cluster::jobs::{JobState, ShowJob, StartJob};
use dfnode_daemon::Daemon;
use dfnode_node::Handle;
use dfnode_node::cluster_key::Token;
use dfnode_node::control::{self, SOCKET_NAME};
use dfnode_node::get::{GetEvent, GetRequest};
use tokio::time::{Instant, sleep};

use crate::clients;
use crate::judge::{Delivery, Got};
use crate::network::Network;
use crate::server::TLS;
use crate::story::Client;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct Host {
    pub(crate) node: Handle,
    network: Network,
    name: String,
    listen: SocketAddr,
    pub(crate) proxy: SocketAddr,
    data: PathBuf,
}

impl Host {
    /// Starts a daemon in `folder`. It joins the first of the `others`.
    pub(crate) async fn start(
        network: &Network,
        folder: &Path,
        others: &[Self],
        limit: Option<usize>,
    ) -> Self {
        let name = format!("host-{}", others.len());
        let (data, roots) = (folder.join(&name), folder.join("roots.pem"));
        let key = folder.join("cluster.key");
        if others.is_empty() {
            std::fs::write(&roots, &TLS.pem).unwrap();
            private_file::create(&key, Token::generate().to_string().as_bytes()).unwrap();
        }
        let fixed = "--listen=127.0.0.1:0 --proxy=127.0.0.1:0 --status=off --no-mdns --containerd-root=off --max-age=0 \
            --hub-upstream=https://hub.test --proxy-rule=/counted-";
        let mut flags: Vec<_> = fixed.split(' ').map(String::from).collect();
        flags.push(format!("--host-name={name}"));
        flags.push(format!("--data={}", data.display()));
        flags.push(format!("--cacert={}", roots.display()));
        flags.push(format!("--cluster-key={}", key.display()));
        flags.extend(
            others
                .first()
                .map(|first| format!("--join={}", first.listen)),
        );
        flags.extend(limit.map(|limit| format!("--total-limit={limit}")));
        let daemon = Daemon::start(flags.into_iter().map(Into::into).collect())
            .await
            .unwrap();
        let host = Self {
            node: daemon.node().handle(),
            network: network.clone(),
            name,
            listen: daemon.node().listen_addr(),
            proxy: daemon.proxy().unwrap().addr(),
            data,
        };
        tokio::spawn(daemon.serve(Box::pin(pending())));
        host
    }

    /// Downloads the content of this name with `get`, or with the story's client through the proxy.
    pub(crate) async fn download(&self, name: &str) -> Result<Delivery> {
        if self.network.0.story.client != Client::Curl {
            return Box::pin(clients::download(&self.network, name, Some(self.proxy))).await;
        }
        let mut request = GetRequest::new(format!("https://files.test/{name}").parse()?);
        request.max_age = Some(Duration::ZERO);
        let mut download = control::Client::connect(&self.data.join(SOCKET_NAME))
            .await?
            .get(request)
            .await?;
        let mut start = None;
        let summary = loop {
            match download.next().await.context("the events ended early")?? {
                GetEvent::Started(started) => start = Some((started.file.0, Instant::now())),
                GetEvent::Progress(_) | GetEvent::Restarted => {}
                GetEvent::Done(summary) => break summary,
            }
        };
        let (file, started) = start.context("no file")?;
        let mut bytes = vec![0; summary.bytes.try_into()?];
        file.read_exact_at(&mut bytes, 0)?;
        Ok(Delivery {
            got: Got::of_bytes(&self.network.0.versions, &bytes),
            was_rescued: false,
            unconfirmed: summary
                .is_unconfirmed()
                .then_some(started)
                .into_iter()
                .collect(),
        })
    }

    /// Pins the content of this name on `hosts`, and waits as `--wait` does.
    pub(crate) async fn pin(&self, name: &str, hosts: &[Self]) -> Result<Delivery> {
        let target = match self.network.0.story.client {
            Client::Curl => format!("https://files.test/{name}"),
            Client::Containerd | Client::Docker => format!("registry.test/team/{name}:main"),
            Client::Hf => format!("hf://team/{name}?endpoint=https://hub.test"),
        };
        let hosts: Vec<_> = hosts.iter().map(|it| it.name.as_str()).collect();
        let command = StartJob {
            names: vec![target],
            pin: true,
            hosts: Some(hosts.join(",")),
            ..StartJob::default()
        };
        let mut client = control::Client::connect(&self.data.join(SOCKET_NAME)).await?;
        let mut job = client.call(&WithKey { key: None, command }).await???;
        let mut marked = job.unconfirmed.then(Instant::now);
        while job.state == JobState::Running {
            sleep(POLL_INTERVAL).await;
            let command = ShowJob {
                job: job.id.to_string(),
            };
            job = client.call(&WithKey { key: None, command }).await???;
            marked = marked.or_else(|| job.unconfirmed.then(Instant::now));
        }
        ensure!(
            job.state == JobState::Ready,
            "the pin is {}: {}",
            job.state,
            job.error.unwrap_or_default()
        );
        Ok(Delivery {
            got: Got::of_size(&self.network.0.versions, job.bytes.try_into()?),
            was_rescued: false,
            unconfirmed: Vec::from_iter(marked.filter(|_| job.unconfirmed)),
        })
    }
}
