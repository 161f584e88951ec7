//! The HTTP API with tokens, and the requests of Harbor's Dragonfly driver.

use dfnode_tests::cluster::Node;
use dfnode_tests::lab::{Host, Job, Lab, Shape, share_turn};
use dfnode_tests::registries::{self, ALICE, BOB, Registries, SITE, User, curl};
use dfnode_tests::wait::wait_until;
use serde_json::{Value, json};

use super::{has, is_at, ok, prepare, start};

/// A program on `from` with a token.
struct Program<'a> {
    from: &'a Host,
    token: String,
    scheme: &'static str,
}

impl Program<'_> {
    fn send(&self, node: &Node<'_>, request: &str, body: Option<Value>) -> (u16, Value) {
        let (method, path) = request.split_once(' ').unwrap();
        let mut command = curl(self.from);
        command.args([
            "-X",
            method,
            "-w",
            "%{http_code}",
            "-H",
            "Accept: application/json",
        ]);
        command.args(["--resolve", &format!("{SITE}:65002:{}", node.host().v4())]);
        command.args([
            "-H",
            &format!("Authorization: Bearer {}", self.token.trim()),
        ]);
        if let Some(body) = body {
            command.args([
                "-H",
                "Content-Type: application/json",
                "-d",
                &body.to_string(),
            ]);
        }
        command.arg(format!("{}://{SITE}:65002{path}", self.scheme));
        let done = Job::new(command).run();
        let (body, status) = done
            .stdout
            .rsplit_once('\n')
            .unwrap_or_else(|| panic!("{done:#?}"));
        (status.parse().unwrap(), serde_json::from_str(body).unwrap())
    }

    /// Starts a preheat at one node, and polls another until it ends. Any failed poll fails Harbor's job.
    fn preheat(&self, [first, second]: [&Node<'_>; 2], url: &str, authorization: &str) -> Value {
        assert_eq!(self.send(first, "GET /healthy", None).0, 200);
        let arguments = json!({
            "type": "image", "url": url, "tag": "", "filtered_query_params": "", "headers": {"Authorization": authorization},
            "scope": "all_peers", "concurrent_count": 0, "timeout": 0,
        });
        let body = json!({"type": "preheat", "args": arguments, "scheduler_cluster_ids": null});
        let (status, mut job) = self.send(first, "POST /oapi/v1/jobs", Some(body));
        assert_eq!(status, 200, "{job}");
        let poll = format!("GET /oapi/v1/jobs/{}", job["id"].as_u64().unwrap());
        wait_until("the job's end", || {
            let (status, polled) = self.send(second, &poll, None);
            assert_eq!(status, 200, "{polled}");
            for time in ["created_at", "updated_at"] {
                humantime::parse_rfc3339(polled[time].as_str().unwrap()).unwrap();
            }
            job = polled;
            job["state"] != "PENDING"
        });
        job
    }
}

/// Makes a key. Returns its file and its public key.
fn new_key(lab: &Lab, name: &str) -> (String, String) {
    let file = lab.dir().join(name).display().to_string();
    let mut command = dfnode_tests::cluster::dfnode(&lab.hosts()[0]);
    command.args(["access", "new-key", &file]);
    let public = Job::new(command)
        .run()
        .expect_success("new-key")
        .stdout
        .trim()
        .to_owned();
    (file, public)
}

/// The header with which Harbor lets a preheat pull.
fn bearer(host: &Host, user: User) -> String {
    let mut command = curl(host);
    command.args(["-u", &format!("{}:{}", user.name, user.password)]);
    command.arg("https://auth.test/token?service=token.test&scope=repository:private/secret:pull");
    let answer: Value = serde_json::from_str(&Job::new(command).run().stdout).unwrap();
    format!("Bearer {}", answer["token"].as_str().unwrap())
}

#[test]
fn harbor_and_other_programs_steer_with_tokens() {
    const MANIFEST: &str = "https://token.test/v2/private/secret/manifests/latest";
    let Some(_turn) = share_turn(&registries::PROGRAMS) else {
        return;
    };
    let mut lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let registries = Registries::open(&mut lab);
    registries
        .storage()
        .image("private/secret", registries.storage().layers(9, &[299_000]));
    let ((admin, public), site) = (new_key(&lab, "admin"), registries.site_identity());
    let settings = format!(
        "admin-key = ['{public}']\nstatus = '0.0.0.0:65002'\nstatus-cert = {:?}\nstatus-key = {:?}\napi-upstream = ['token.test']",
        site.certificate.display().to_string(),
        site.key.display().to_string(),
    );
    let mut cluster = prepare(&lab, |_| settings.clone());
    start(&mut cluster, 2);
    let [first, second] = cluster.nodes() else {
        unreachable!()
    };
    let program = |args: &[&str]| Program {
        from: lab.source(),
        token: ok(
            first,
            &[&["access", "grant", "--access-key", &admin], args].concat(),
        ),
        scheme: "https",
    };
    let brief = program(&["brief", "--role", "viewer", "--expires", "1s"]);
    let (viewer, harbor) = (
        program(&["board", "--role", "viewer"]),
        program(&["harbor", "--role", "preheater"]),
    );
    second.wait_until_printed(&["access", "list"], "harbor");

    let error_of = |job: &Value| {
        job["result"]["job_states"][0]["error"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    let wrong = harbor.preheat([first, second], MANIFEST, &bearer(lab.source(), BOB));
    assert!(
        wrong["state"] == "FAILURE" && error_of(&wrong).contains("status 401"),
        "{wrong:#}"
    );
    let unlisted = harbor.preheat(
        [first, second],
        &MANIFEST.replace("token.test", "registry.test"),
        "Bearer x",
    );
    assert!(
        unlisted["state"] == "FAILURE" && error_of(&unlisted).contains("--api-upstream"),
        "{unlisted:#}"
    );
    assert!(
        registries
            .requests()
            .iter()
            .all(|it| it.host != "registry.test" || !is_at(first, &it.from))
    );
    let right = harbor.preheat([first, second], MANIFEST, &bearer(lab.source(), ALICE));
    let hosts = right["result"]["job_states"][0]["results"][0]["success_tasks"]
        .as_array()
        .unwrap();
    assert!(
        right["state"] == "SUCCESS" && hosts.len() == 2 && has(second, MANIFEST),
        "{right:#}"
    );

    wait_until("the expiry", || {
        brief.send(first, "GET /api/v1/jobs", None).0 == 401
    });
    let operator = program(&["operator", "--role", "operator"]);
    check_roles(first, &operator, &viewer);
}

/// Tries the routes as an operator and as a viewer.
fn check_roles(first: &Node<'_>, operator: &Program<'_>, viewer: &Program<'_>) {
    let block = || Some(json!({"rule": "a.test"}));
    let plain = Program {
        token: operator.token.clone(),
        scheme: "http",
        ..*operator
    };
    assert!(
        plain.send(first, "POST /api/v1/blocks", block()).1["error"]
            .as_str()
            .unwrap()
            .contains("only over TLS")
    );
    for (program, request, body, expected) in [
        (viewer, "GET /healthy", None, 403),
        (viewer, "POST /api/v1/blocks", block(), 403),
        (
            operator,
            "POST /api/v1/blocks",
            Some(json!({"rules": "a.test"})),
            400,
        ),
        (operator, "POST /api/v1/blocks", block(), 200),
        (operator, "DELETE /api/v1/blocks?rule=a.test", None, 200),
        (operator, "DELETE /api/v1/blocks?rule=a.test", None, 404),
        (
            operator,
            "PUT /api/v1/settings/max-age",
            Some(json!({"value": "5s"})),
            200,
        ),
        (operator, "PUT /api/v1/jobs", None, 405),
        (operator, "POST /api/v1/reload", None, 403),
        (operator, "POST /api/v1/roles/board/revoke", None, 403),
        (viewer, "GET /api/v1/hosts", None, 200),
    ] {
        let (status, reply) = program.send(first, request, body);
        assert_eq!(status, expected, "{request}: {reply}");
    }
    let audit = viewer.send(first, "GET /api/v1/audit", None).1;
    let via = format!("{} through {}", operator.from.v4(), first.host().name());
    let is_block = |line: &Value| {
        line["who"] == "operator" && line["via"] == via && line["what"] == "blocked the host a.test"
    };
    assert!(audit.as_array().unwrap().iter().any(is_block), "{audit:#}");
    assert!(
        viewer.send(first, "GET /api/v1/openapi.json", None).1["paths"]["/oapi/v1/jobs"]["post"]
            .is_object()
    );
}
