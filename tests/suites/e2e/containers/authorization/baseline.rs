//! A client gets through a node exactly what the registry would give it, even if the blob is cached, and no secret
//! leaks.
//!
//! This module measures the registries' responses without dfnode, as the baseline for its parent.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use dfnode_tests::engines::PROXY;
use dfnode_tests::files::sha256;
use dfnode_tests::images::TestImages;
use dfnode_tests::lab::{Host, Job, Lab, Shape, share_turn};
use dfnode_tests::registries::gate::EVIL_BYTES;
use dfnode_tests::registries::{self, ALICE, BOB, Registries, basic_header, curl};
use dfnode_tests::sizes::skips_long_form;

/// The identity of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Who {
    Anonymous,
    /// Alice's name with a wrong password, or a token of hers that was altered.
    Impostor,
    Bob,
    // Alice goes last, so that no private blob is cached before her requests.
    Alice,
}

const EVERYBODY: [Who; 4] = [Who::Anonymous, Who::Impostor, Who::Bob, Who::Alice];

/// How a request gets to the registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    Direct,
    /// Through the node, as with `HTTPS_PROXY`.
    Proxy,
    /// Through the node as a mirror, as containerd does.
    Mirror,
}

/// Returns the URL of a registry's token server and the service name.
fn token_server(registry: &str) -> Option<(&'static str, &'static str)> {
    match registry {
        "token.test" => Some(("https://auth.test/token", "token.test")),
        "registry-1.docker.io" => Some(("https://auth.docker.io/token", "registry.docker.io")),
        _ => None,
    }
}

/// A client on a host.
#[derive(Clone, Copy)]
pub(crate) struct Requester<'a> {
    pub(crate) host: &'a Host,
    pub(crate) route: Route,
}

/// The parts of a response that are compared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    status: String,
    challenge: String,
    body: String,
}

pub(crate) type Table = BTreeMap<String, Answer>;

impl Requester<'_> {
    /// Returns a curl command that uses this route.
    fn curl(self) -> Command {
        let mut command = curl(self.host);
        if self.route == Route::Proxy {
            command.args(["--proxy", &format!("http://{PROXY}")]);
        }
        command
    }

    /// Returns the status of the token request, and the credential that `who` presents to `registry` for `repository`.
    fn credential(self, registry: &str, repository: &str, who: Who) -> (String, Option<String>) {
        let (name, password) = match who {
            Who::Anonymous => ("", ""),
            Who::Impostor => (ALICE.name, "a wrong one"),
            Who::Bob => (BOB.name, BOB.password),
            Who::Alice => (ALICE.name, ALICE.password),
        };
        let Some((realm, service)) = token_server(registry) else {
            let shown = (who != Who::Anonymous).then(|| basic_header(name, password));
            return (String::new(), shown);
        };
        let body = self.host.dir().join("token");
        let mut command = self.curl();
        command.arg("-o").arg(&body).args(["-w", "%{http_code}"]);
        if who != Who::Anonymous {
            command.args(["--user", &format!("{name}:{password}")]);
        }
        command.arg(format!(
            "{realm}?service={service}&scope=repository:{repository}:pull"
        ));
        let status = Job::new(command)
            .run()
            .expect_success("token")
            .stdout
            .clone();
        let token = |text: &str| {
            let answer: serde_json::Value = serde_json::from_str(text).unwrap();
            answer["token"].as_str().unwrap_or_default().to_owned()
        };
        let text = fs::read_to_string(&body).unwrap();
        let token = match who {
            // Alice's token with one character of the signature changed.
            Who::Impostor => {
                let (_status, hers) = self.credential(registry, repository, Who::Alice);
                let mut altered = hers
                    .unwrap()
                    .trim_start_matches("Bearer ")
                    .to_owned()
                    .into_bytes();
                let place = altered.len() - 40;
                altered[place] = if altered[place] == b'A' { b'B' } else { b'A' };
                String::from_utf8(altered).unwrap()
            }
            Who::Anonymous | Who::Bob | Who::Alice => token(&text),
        };
        (status, Some(format!("Bearer {token}")))
    }

    /// Asks for a blob; `more` are extra arguments of curl.
    pub(crate) fn ask(
        self,
        registry: &str,
        path: &str,
        credential: Option<&str>,
        more: &[&str],
    ) -> Answer {
        let [body, headers] = ["body", "headers"].map(|name| self.host.dir().join(name));
        fs::write(&body, "").unwrap();
        fs::write(&headers, "").unwrap();
        let mut command = self.curl();
        command.args(["-L", "-w", "%{http_code}"]).args(more);
        command.arg("-o").arg(&body).arg("-D").arg(&headers);
        if let Some(credential) = credential {
            command
                .arg("-H")
                .arg(format!("Authorization: {credential}"));
        }
        command.arg(match self.route {
            Route::Direct | Route::Proxy => format!("https://{registry}{path}"),
            Route::Mirror => {
                let mark = if path.contains('?') { '&' } else { '?' };
                format!("http://{PROXY}{path}{mark}ns={registry}")
            }
        });
        let done = Job::new(command).run();
        let headers = fs::read_to_string(headers).unwrap();
        let challenge = headers
            .lines()
            .filter(|line| line.to_ascii_lowercase().starts_with("www-authenticate"))
            .collect::<Vec<_>>()
            .join("\n")
            .to_ascii_lowercase();
        Answer {
            status: done.stdout,
            challenge,
            body: sha256(&fs::read(&body).unwrap()),
        }
    }

    /// Sends every kind of request as every identity to the registries `asked`.
    pub(crate) fn table(self, asked: &[&str], images: &TestImages) -> Table {
        let public = &images.one.layers[0].blob.digest;
        let secret = &images.private.layers[0].blob.digest;
        let resources = [
            ("a public blob", "test/one", public),
            ("a private blob", "private/secret", secret),
            ("a private blob by a public path", "test/one", secret),
        ];
        let mut table = Table::new();
        for who in EVERYBODY {
            for registry in asked {
                let mut tokens = BTreeMap::new();
                for (what, repository, digest) in &resources {
                    let (token, credential) = tokens
                        .entry(*repository)
                        .or_insert_with(|| self.credential(registry, repository, who));
                    let path = format!("/v2/{repository}/blobs/{digest}");
                    for (how, more) in HOW {
                        if how != "GET" && *what != "a private blob" {
                            continue;
                        }
                        // For HEAD, curl writes the headers to the output, and they may differ.
                        let mut answer = self.ask(registry, &path, credential.as_deref(), more);
                        if how == "HEAD" {
                            answer.body.clear();
                        }
                        let row = format!("{who:?} at {registry}: {how} of {what}, token {token}");
                        table.insert(row, answer);
                    }
                }
            }
        }
        table
    }
}

/// The kinds of blob request, with their curl arguments.
const HOW: [(&str, &[&str]); 3] = [
    ("GET", &[]),
    ("a range", &["--range", "1000-1999"]),
    ("HEAD", &["--head"]),
];

/// Checks the measured table against the registries' access rules.
fn check_plausible(table: &Table) {
    let status = |row: &str| {
        let found = table.iter().find(|(key, _answer)| key.starts_with(row));
        found.map(|(_key, answer)| answer.status.as_str()).unwrap()
    };
    for registry in ["token.test", "registry-1.docker.io"] {
        for (row, expected) in [
            ("Anonymous at REGISTRY: GET of a public blob,", "200"),
            ("Anonymous at REGISTRY: GET of a private blob,", "401"),
            (
                "Anonymous at REGISTRY: GET of a private blob by a public path,",
                "404",
            ),
            ("Bob at REGISTRY: GET of a private blob,", "401"),
            ("Impostor at REGISTRY: GET of a public blob,", "401"),
            ("Impostor at REGISTRY: GET of a private blob,", "401"),
            ("Alice at REGISTRY: GET of a private blob,", "200"),
            ("Alice at REGISTRY: a range of a private blob,", "206"),
            (
                "Alice at REGISTRY: GET of a private blob by a public path,",
                "404",
            ),
        ] {
            assert_eq!(
                status(&row.replace("REGISTRY", registry)),
                expected,
                "{row}, {registry}"
            );
        }
    }
    assert_eq!(
        status("Anonymous at basic.test: GET of a private blob,"),
        "401"
    );
    assert_eq!(
        status("Impostor at basic.test: GET of a private blob,"),
        "401"
    );
    assert_eq!(status("Bob at basic.test: GET of a private blob,"), "200");
}

/// The registries that require authorization.
pub(crate) const GUARDED: [&str; 3] = ["token.test", "registry-1.docker.io", "basic.test"];

#[test]
fn the_registries_refuse_unauthorized_users() {
    if skips_long_form() {
        return;
    }
    let Some(_turn) = share_turn(&registries::PROGRAMS) else {
        return;
    };
    let mut lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let registries = Registries::open(&mut lab);
    let images = TestImages::fill(&registries);
    let requester = Requester {
        host: &lab.hosts()[0],
        route: Route::Direct,
    };
    let table = requester.table(&GUARDED, &images);
    check_plausible(&table);
    // The attacker's registry accepts every request and returns zeros.
    let path = format!(
        "/v2/any/thing/blobs/{}",
        images.private.layers[0].blob.digest
    );
    let evil = requester.ask("evil.test", &path, None, &[]);
    assert_eq!(evil.status, "200");
    assert_eq!(evil.body, sha256(&vec![0; EVIL_BYTES]));
}
