//! Starts a node in this process, and downloads a URL to stdout.
//!
//! ```text
//! cargo run -p dfnode-node --example download -- FOLDER URL > file
//! ```
//!
//! FOLDER keeps the node's keys and cache. The node shares files with the hosts on the local network that have the
//! same cluster key; set `Config::join` for others.

use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use dfnode_node::cluster_key::KeyLookup;
use dfnode_node::get::{ByteStream, Caller, GetRequest};
use dfnode_node::{Config, Node};
use tokio::io::AsyncWriteExt as _;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let (Some(folder), Some(url)) = (arguments.next(), arguments.next()) else {
        return Err("usage: download FOLDER URL".into());
    };

    let folder = PathBuf::from(folder);
    std::fs::create_dir_all(&folder)?;
    let (keys, _origin) = KeyLookup::new(None, &folder).find_or_create()?;
    let mut config = Config::new(folder, keys);
    // Leave the usual ports to a daemon on this host.
    config.listen.set_port(0);
    config.status = None;
    let node = Node::start(config).await?;

    let caller = Caller {
        uid: rustix::process::getuid().as_raw(),
    };
    let request = GetRequest::new(url.parse()?);
    let download = node.handle().get(caller, request).await?;
    let mut verified = ByteStream::new(download, None, Duration::from_mins(5));
    let mut stdout = tokio::io::stdout();
    while let Some(bytes) = verified.next().await? {
        stdout.write_all(&bytes).await?;
    }
    stdout.flush().await?;

    node.handle().shutdown();
    node.stopped().await;
    Ok(())
}
