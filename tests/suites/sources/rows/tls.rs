//! Servers with TLS.

use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, thread};

use dfnode_tests::servers::scripted::{Source, ordinary};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::client::{curl, get};
use crate::cluster::{Cluster, Node, free_port};
use crate::row::{Downloads, Row};
use crate::special::{expect, told};
use crate::tls::{Authority, configure};
use crate::ways::content;

/// Long enough for each download of the special rows.
const LIMIT: Duration = Duration::from_mins(1);

/// The rows of this theme.
pub(super) const ROWS: &[Row] = &[
    Row::new(
        "https",
        "has a trusted certificate",
        "the file, shared",
        "RFC 9110, 4.3.4",
        Downloads {
            secure: true,
            ..Downloads::of(ordinary)
        },
    ),
    Row::special(
        "https-own-certificate",
        "has a self-signed certificate from `openssl req -x509`",
        "the file, only with `--cacert`",
        "briansmith/webpki#205",
        own_certificate,
    ),
    Row::special(
        "https-cut",
        "sends neither a length nor `close_notify`",
        "an error that names possible truncation",
        "RFC 9112, 9.8",
        cut,
    ),
    Row::special(
        "https-old",
        "offers only TLS 1.2 with RSA key exchange",
        "an error that says so",
        "rustls/rustls#512; rustls/rustls#2194",
        old,
    ),
    Row::special(
        "https-new-authority",
        "has a CA that the host has just begun to trust",
        "the file, without a restart",
        "rustls/rustls-native-certs, README.md",
        new_authority,
    ),
];

/// Writes a self-signed certificate and its RSA key.
fn openssl_pair(cluster: &Cluster, name: &str) -> (PathBuf, PathBuf) {
    let place = |kind: &str| cluster.folder().join(format!("{name}-{kind}.pem"));
    let (certificate, key) = (place("certificate"), place("key"));
    let made = cluster
        .command("openssl")
        .args([
            "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2",
        ])
        .args([
            "-subj",
            "/CN=localhost",
            "-addext",
            "subjectAltName=DNS:localhost",
        ])
        .arg("-keyout")
        .arg(&key)
        .arg("-out")
        .arg(&certificate)
        .output()
        .unwrap();
    assert!(made.status.success(), "{made:?}");
    (certificate, key)
}

fn own_certificate(cluster: &Cluster) -> Result<String, String> {
    let (certificate, key) = openssl_pair(cluster, "own");
    let tls = configure(
        CertificateDer::from_pem_file(&certificate).unwrap(),
        PrivateKeyDer::from_pem_file(&key).unwrap(),
    );
    let file = content("https-own-certificate", 0, 3_000_000);
    let source = Source::start(ordinary, vec![Arc::new(file.clone())], Some(tls));
    let (url, node) = (source.https() + "/files/data.bin", cluster.node(0));
    let trusted = ["--cacert", certificate.to_str().unwrap()];
    let alone = curl(cluster, None, &url, &trusted, LIMIT);
    expect(alone.bytes.as_ref() == Some(&file), "curl", &alone)?;
    let stranger = get(cluster, node, &url, &[], LIMIT);
    expect(
        stranger.code == Some(8) || stranger.code == Some(1),
        "without --cacert",
        &stranger,
    )?;
    let own = get(cluster, node, &url, &trusted, LIMIT);
    expect(own.bytes.as_ref() == Some(&file), "with --cacert", &own)?;
    Ok("the file with --cacert, and an error without".to_owned())
}

fn cut(cluster: &Cluster) -> Result<String, String> {
    let source = Source::start(
        |it| {
            let content = it.content();
            it.head("200 OK", &[("Connection", "close")])?;
            it.body(&content)?;
            it.vanish();
            Ok(())
        },
        vec![Arc::new(content("https-cut", 0, 300_000))],
        Some(Arc::clone(&cluster.tls)),
    );
    let got = get(
        cluster,
        cluster.node(0),
        &(source.https() + "/files/a"),
        &[],
        LIMIT,
    );
    expect(got.code == Some(8) && got.bytes.is_none(), "get", &got)?;
    told(
        !got.said.contains("changing"),
        format!("get says: {}", got.said),
    )
}

/// `openssl s_server`, ended on drop.
struct OldServer(Child);

impl Drop for OldServer {
    fn drop(&mut self) {
        // The process needs no clean shutdown.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn old(cluster: &Cluster) -> Result<String, String> {
    let (certificate, key) = openssl_pair(cluster, "old");
    let port = free_port();
    let mut command = Command::new("openssl");
    command
        .args([
            "s_server",
            "-quiet",
            "-www",
            "-tls1_2",
            "-cipher",
            "AES128-SHA:@SECLEVEL=0",
        ])
        .args(["-accept", &format!("127.0.0.1:{port}")])
        .arg("-cert")
        .arg(certificate)
        .arg("-key")
        .arg(key)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let _server = OldServer(command.spawn().unwrap());
    let url = format!("https://localhost:{port}/");
    let old = [
        "-k",
        "--ciphers",
        "AES128-SHA:@SECLEVEL=0",
        "--retry",
        "20",
        "--retry-delay",
        "1",
        "--retry-connrefused",
    ];
    let alone = curl(cluster, None, &url, &old, LIMIT);
    expect(alone.code == Some(0), "curl", &alone)?;
    let got = get(cluster, cluster.node(0), &url, &[], LIMIT);
    expect(got.code.is_some_and(|code| code != 0), "get", &got)?;
    let says_so = ["RSA key exchange", "cipher", "TLS_RSA", "old"]
        .iter()
        .any(|word| got.said.contains(word));
    told(says_so, format!("get says: {}", got.said))
}

fn new_authority(cluster: &Cluster) -> Result<String, String> {
    // `SSL_CERT_FILE` makes this file the node's system trust store.
    let system = cluster.folder().join("system.pem");
    fs::write(&system, cluster.authority().pem()).unwrap();
    let variables = [("SSL_CERT_FILE", system.as_os_str())];
    let node = Node::start_with(cluster, "trusting", None, &[], &variables);
    let newcomer = Authority::create("dfnode tests newcomer");
    let file = content("https-new-authority", 0, 300_000);
    let tls = newcomer.serving(&["localhost"]);
    let source = Source::start(ordinary, vec![Arc::new(file.clone())], Some(tls));
    let url = source.https() + "/files/data.bin";
    let before = get(cluster, &node, &url, &[], LIMIT);
    expect(before.code.is_some_and(|code| code != 0), "before", &before)?;
    let mut trusted = fs::File::options().append(true).open(&system).unwrap();
    write!(trusted, "\n{}", newcomer.pem()).unwrap();
    // The node may take a moment to notice the change.
    thread::sleep(Duration::from_secs(2));
    let after = get(cluster, &node, &url, &[], LIMIT);
    expect(after.bytes.as_ref() == Some(&file), "afterwards", &after)?;
    Ok("trusted without a restart".to_owned())
}
