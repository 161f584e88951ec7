//! The TLS in front of a hub's stand-in, and the server of packages.

use std::fs;
use std::path::Path;

use crate::lab::{Host, Process, program};
use crate::registries::Identity;
use crate::wait::wait_until;

/// A running nginx. Dropping it resets its connections and refuses new ones.
pub struct Nginx {
    process: Process,
}

impl Nginx {
    /// Serves the folder `www`, with the further locations in its `*.conf`.
    pub(super) fn start(host: &Host, www: &Path, identity: &Identity) -> Self {
        let dir = host.dir().join("nginx");
        fs::create_dir_all(dir.join("temp")).unwrap();
        let file = dir.join("nginx.conf");
        fs::write(&file, configuration(&dir, www, identity)).unwrap();
        let mut command = host.command(program("nginx").unwrap());
        command.arg("-p").arg(&dir).arg("-c").arg(file);
        let mut process = Process::start(&mut command, &dir.join("output.log"));
        let mut sockets = host.command("ss");
        sockets.args(["-Hltn", "sport = :443"]);
        wait_until("the start of nginx", || {
            assert!(process.is_running(), "{}", process.log());
            !sockets.output().unwrap().stdout.is_empty()
        });
        Self { process }
    }

    /// Has the line `CLIENT HOST METHOD TARGET RANGE STATUS BYTES` for each request.
    pub fn log(&self) -> String {
        self.process.log()
    }
}

/// Configures a single process, so that one kill stops the server. It writes only below `dir`.
fn configuration(dir: &Path, www: &Path, identity: &Identity) -> String {
    let [dir, www, certificate, key] =
        [dir, www, &identity.certificate, &identity.key].map(Path::display);
    let tls = "listen 443 ssl http2;";
    format!(
        r"
daemon off;
master_process off;
user root;
pid {dir}/nginx.pid;
error_log stderr;
events {{ worker_connections 1024; }}
http {{
    log_format short '$remote_addr $host $request_method $request_uri $http_range $status $body_bytes_sent';
    log_not_found off;
    access_log {dir}/output.log short;
    client_body_temp_path {dir}/temp;
    proxy_temp_path {dir}/temp;
    fastcgi_temp_path {dir}/temp;
    uwsgi_temp_path {dir}/temp;
    scgi_temp_path {dir}/temp;
    types {{ text/html html; application/json json; }}
    default_type application/octet-stream;
    index index.html;
    root {www};
    ssl_protocols TLSv1.2 TLSv1.3;
    ssl_certificate {certificate};
    ssl_certificate_key {key};
    proxy_http_version 1.1;
    proxy_max_temp_file_size 0;
    proxy_buffers 8 64k;
    proxy_set_header Host $host;
    proxy_set_header X-Forwarded-Proto https;
    proxy_redirect http://$host:9001/ https://cdn.test/;
    server {{ {tls} listen 80; include {www}/*.conf; }}
    server {{ {tls} server_name hub.test huggingface.co modelscope.cn; location / {{ proxy_pass http://127.0.0.1:9000; }} }}
    server {{ {tls} server_name cdn.test; location /cdn/ {{ proxy_pass http://127.0.0.1:9001; }} }}
}}
"
    )
}
