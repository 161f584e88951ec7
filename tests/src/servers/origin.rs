//! A real web server in the source's namespace, whose access log counts the copies sent.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde::Deserialize;

use crate::lab::{Host, Process, SOURCE_NAME, program};

/// An `ETag` in the form of an MD5 digest, as S3 sends it.
const S3_ETAG: &str = r#""9b2cf535f27731c974343645a3985328""#;

/// nginx, serving a folder over http (80), https (443) and https with an untrusted certificate (8443).
///
/// The response for /chosen/`name` varies by `User-Agent`: browsers get /browser.`name`, other clients /other.`name`.
/// Folders below /tree/ have index pages. /date-alone/`name` is /`name` without an `ETag`. /like-s3/`name` has one that
/// is not made from the time; it is constant, so such a file must not change. /local/ redirects to the client's own host.
/// /v2/many/ is a registry, in which the digest `sha256:HEX` and the tag `HEX` name the file /`HEX`.
pub struct Origin {
    process: Option<Process>,
    dir: PathBuf,
    program: PathBuf,
    host_name: String,
}

/// One line of the access log.
#[derive(Clone, Debug, Deserialize)]
pub struct Request {
    /// The path without the query.
    pub path: String,
    /// The method.
    pub method: String,
    /// The status it was answered with.
    pub status: u16,
    /// How many bytes of body were sent.
    pub body_bytes: u64,
    /// The `Range` header.
    pub range: String,
    /// The client's address.
    pub from: String,
}

/// How often a file was read from the source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Copies {
    /// GETs that were answered with a body.
    pub gets: u64,
    /// The bytes of those bodies.
    pub body_bytes: u64,
}

impl Origin {
    /// Starts nginx on `host`.
    pub fn start(host: &Host) -> Self {
        Self::start_limited(host, None)
    }

    /// Starts nginx on `host`; each response is limited to `bytes_per_sec`.
    pub fn start_limited(host: &Host, bytes_per_sec: Option<u64>) -> Self {
        let dir = host.dir().join("nginx");
        fs::create_dir_all(dir.join("www")).unwrap();
        fs::create_dir_all(dir.join("temp")).unwrap();
        write_certificates(&dir);
        fs::write(dir.join("nginx.conf"), configuration(&dir, bytes_per_sec)).unwrap();
        let program = program("nginx").unwrap();
        let mut origin = Self {
            process: None,
            dir,
            program,
            host_name: SOURCE_NAME.to_owned(),
        };
        origin.resume(host);
        origin
    }

    /// Starts it again after [`Origin::stop`].
    pub fn resume(&mut self, host: &Host) {
        let mut command = host.command(&self.program);
        command
            .arg("-p")
            .arg(&self.dir)
            .arg("-c")
            .arg(self.dir.join("nginx.conf"));
        self.process = Some(Process::start(&mut command, &self.dir.join("output.log")));
        let give_up = Instant::now() + Duration::from_secs(10);
        while !self.dir.join("nginx.pid").exists() {
            assert!(
                Instant::now() < give_up,
                "nginx did not start: {}",
                self.log("output.log")
            );
            thread::sleep(Duration::from_millis(5));
        }
    }

    /// Kills the server, which resets its connections.
    pub fn stop(&mut self) {
        self.process = None;
        let _ = fs::remove_file(self.dir.join("nginx.pid"));
    }

    /// Publishes `content` at /`name` atomically. The file is dated back, so that its validator is strong at once.
    pub fn publish(&self, name: &str, content: &[u8]) {
        static PUBLISHED: AtomicU64 = AtomicU64::new(0);
        let hidden = self.dir.join("temp").join(name.replace('/', "-"));
        fs::write(&hidden, content).unwrap();
        let date = Duration::from_secs(1_700_000_000 + PUBLISHED.fetch_add(1, Ordering::Relaxed));
        let file = fs::File::open(&hidden).unwrap();
        file.set_modified(UNIX_EPOCH + date).unwrap();
        fs::rename(hidden, self.dir.join("www").join(name)).unwrap();
    }

    /// The file behind /`name`.
    pub fn file(&self, name: &str) -> PathBuf {
        self.dir.join("www").join(name)
    }

    /// The URL of /`name`.
    pub fn url(&self, name: &str) -> String {
        format!("http://{}/{name}", self.host_name)
    }

    /// The https URL of /`name`, with a certificate that [`Origin::ca`] signed.
    pub fn https_url(&self, name: &str) -> String {
        format!("https://{}/{name}", self.host_name)
    }

    /// The https URL of /`name`, with a certificate that nobody trusts.
    pub fn untrusted_url(&self, name: &str) -> String {
        format!("https://{}:8443/{name}", self.host_name)
    }

    /// The authority that signed the certificate of [`Origin::https_url`].
    pub fn ca(&self) -> PathBuf {
        self.dir.join("ca.pem")
    }

    /// All requests that have ended so far, in the order in which they ended.
    pub fn requests(&self) -> Vec<Request> {
        self.log("access.log")
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }

    /// How often /`name` was read.
    pub fn copies(&self, name: &str) -> Copies {
        count_copies(&self.requests(), &format!("/{name}"))
    }

    /// Clears the access log.
    pub fn forget(&self) {
        // nginx appends, so the file can be truncated while it runs.
        fs::File::create(self.dir.join("access.log")).unwrap();
    }

    /// Returns the resource usage so far.
    pub fn usage(&self) -> crate::lab::Usage {
        self.process.as_ref().unwrap().usage()
    }

    fn log(&self, name: &str) -> String {
        fs::read_to_string(self.dir.join(name)).unwrap_or_default()
    }
}

/// Counts the GETs of `path` that were answered with a body, and its bytes.
pub fn count_copies(requests: &[Request], path: &str) -> Copies {
    let bodies = requests.iter().filter(|request| {
        let answered = matches!(request.status, 200 | 206);
        request.path == path && request.method == "GET" && answered
    });
    bodies.fold(Copies::default(), |sum, request| Copies {
        gets: sum.gets + 1,
        body_bytes: sum.body_bytes + request.body_bytes,
    })
}

/// Configures a single process, so that one kill stops the server. It writes only below `dir`.
fn configuration(dir: &Path, bytes_per_sec: Option<u64>) -> String {
    let limit = bytes_per_sec.map_or_default(|rate| format!("limit_rate {rate};"));
    let dir = dir.display();
    format!(
        r#"
daemon off;
master_process off;
user root;
pid {dir}/nginx.pid;
error_log {dir}/error.log;
events {{ worker_connections 4096; }}
http {{
    log_format counted escape=json '{{"path":"$uri","method":"$request_method","status":$status,'
        '"body_bytes":$body_bytes_sent,"range":"$http_range","from":"$remote_addr"}}';
    access_log {dir}/access.log counted;
    client_body_temp_path {dir}/temp;
    proxy_temp_path {dir}/temp;
    fastcgi_temp_path {dir}/temp;
    uwsgi_temp_path {dir}/temp;
    scgi_temp_path {dir}/temp;
    default_type application/octet-stream;
    sendfile on;
    tcp_nopush on;
    keepalive_requests 100000;
    {limit}
    root {dir}/www;
    map $http_user_agent $client {{ default other; ~Mozilla browser; }}
    server {{
        listen 80; listen [::]:80; listen 443 ssl; listen [::]:443 ssl;
        ssl_certificate {dir}/trusted.pem;
        ssl_certificate_key {dir}/trusted.key;
        location /local/ {{ return 302 http://127.0.0.1:9000/report; }}
        location ~ ^/v2/many/.*[/:](?<hex>[0-9a-f]+)$ {{
            add_header Docker-Content-Digest sha256:$hex;
            try_files /$hex =404;
        }}
        location /tree/ {{ autoindex on; }}
        location /date-alone/ {{ etag off; alias {dir}/www/; }}
        location /like-s3/ {{
            add_header ETag '{S3_ETAG}';
            if ($http_if_match !~ '^({S3_ETAG})?$') {{ return 412; }}
            if ($http_if_none_match = '{S3_ETAG}') {{ return 304; }}
            proxy_set_header If-Match "";
            proxy_set_header If-Range "";
            proxy_buffering off;
            proxy_pass http://127.0.0.1/date-alone/;
        }}
        location /chosen/ {{
            add_header Vary User-Agent;
            rewrite ^/chosen/(?<file>.*)$ /$client.$file break;
        }}
    }}
    server {{
        listen 8443 ssl; listen [::]:8443 ssl;
        ssl_certificate {dir}/untrusted.pem;
        ssl_certificate_key {dir}/untrusted.key;
    }}
}}
"#
    )
}

/// Writes ca.pem, a certificate it signed, and one that an untrusted authority signed.
fn write_certificates(dir: &Path) {
    for (authority, leaf) in [("ca", "trusted"), ("other", "untrusted")] {
        let ca_key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
            .distinguished_name
            .push(DnType::CommonName, format!("dfnode lab {authority}"));
        let ca = CertifiedIssuer::self_signed(params, ca_key).unwrap();
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec![SOURCE_NAME.to_owned()]).unwrap();
        let certificate = params.signed_by(&key, &ca).unwrap();
        fs::write(dir.join(format!("{authority}.pem")), ca.pem()).unwrap();
        fs::write(dir.join(format!("{leaf}.pem")), certificate.pem()).unwrap();
        fs::write(dir.join(format!("{leaf}.key")), key.serialize_pem()).unwrap();
    }
}
