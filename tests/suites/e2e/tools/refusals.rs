//! What a store or a hub refuses, a node refuses too: also right after it has served the owner, and with a key of its
//! own.

use dfnode_tests::cluster::Node;
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::sizes::skips_long_form;
use dfnode_tests::stores::{KEY_ID, Kind, SECRET, SECRET_WITHOUT_RIGHTS, Store};
use dfnode_tests::tools::{HUB, S3, exec, expect_success, shell};

/// boto3 reads an object of this length in two ranges.
const LENGTH: usize = 10_000_000;

/// Runs a Python `program` whose `callers` each read in every way that it knows, in that order. The owner must get
/// `content`, and all others one of the `refusals`.
fn only_the_owner_reads(
    node: &Node<'_>,
    program: &dyn Fn(&str) -> String,
    callers: &[&str],
    content: &[u8],
    refusals: &[&str],
) {
    let done = exec(node, "user", &program(&callers.join(" "))).run();
    expect_success(node, &done);
    let (digest, mut answered) = (sha256(content), Vec::new());
    for line in done.stdout.lines() {
        let (caller, outcome) = (line.split(' ').next(), line.rsplit(' ').next().unwrap());
        let is_right = match caller {
            Some("owner") => outcome == digest,
            _ => refusals.contains(&outcome),
        };
        assert!(is_right, "{}: {line}\n{}", node.host().name(), done.stdout);
        answered.extend(caller);
    }
    answered.dedup();
    assert_eq!(answered, callers);
}

/// The others try after the owner on the first host, and before and after the owner on the second.
fn stays_closed(
    nodes: &[Node<'_>],
    program: &dyn Fn(&str) -> String,
    content: &[u8],
    refusals: &[&str],
) {
    let others = ["wrong-secret", "no-rights", "no-key"];
    let callers = [&others[..], &["owner"], &others].concat();
    only_the_owner_reads(&nodes[0], program, &callers[3..], content, refusals);
    only_the_owner_reads(&nodes[1], program, &callers, content, refusals);
    // The refusals prove nothing unless the nodes had the content.
    for node in nodes {
        let tasks = node.json("tasks").unwrap();
        let mut tasks = tasks.as_array().unwrap().iter();
        let has_it = tasks.any(|task| task["done"] == content.len());
        assert!(has_it, "{:#?}", node.json("tasks"));
    }
}

fn bucket_stays_closed(kind: Kind, has_node_key: bool) {
    let Some((site, _turn)) = super::site(2, &[]) else {
        return;
    };
    let (store, content) = (site.minio(kind), noise(1, LENGTH));
    store.put(&[("private", &content), ("open", b"for every user")]);
    let key = has_node_key.then(|| site.node_key("s3://bucket", S3));
    let cluster = super::cluster(&site, &format!("--store {S3}"), key.unwrap_or_default());
    let policy = r#"{"Version": "2012-10-17",
        "Statement": [{"Effect": "Allow", "Action": ["s3:GetObject"], "Resource": ["arn:aws:s3:::bucket/open"]}]}"#;
    let add_user = format!(
        "export MC_HOST_m=https://{KEY_ID}:{SECRET}@source.test:9000
        echo '{policy}' > policy; mc admin policy create m open policy
        mc admin user add m no-rights {SECRET_WITHOUT_RIGHTS}; mc admin policy attach m open --user no-rights"
    );
    let first = &cluster.nodes()[0];
    expect_success(first, &shell(first, "admin", &add_user).run());
    let program = |callers: &str| {
        let code = include_str!("read_bucket.py");
        format!("AWS_ENDPOINT_URL={S3} $TOOLS/boto3/bin/python - {callers} <<'END'\n{code}END")
    };
    stays_closed(cluster.nodes(), &program, &content, &["403"]);
}

#[test]
fn a_private_bucket_stays_closed() {
    bucket_stays_closed(Kind::Minio, false);
}

#[test]
fn the_nodes_key_opens_no_bucket() {
    // `the_nodes_key_opens_no_old_minio` is the harder case.
    if skips_long_form() {
        return;
    }
    bucket_stays_closed(Kind::Minio, true);
}

#[test]
fn an_old_minios_bucket_stays_closed() {
    bucket_stays_closed(Kind::Minio2024, false);
}

#[test]
fn the_nodes_key_opens_no_old_minio() {
    bucket_stays_closed(Kind::Minio2024, true);
}

fn repository_stays_closed(repository: &str, has_node_key: bool, refusals: &[&str]) {
    let Some((site, _turn)) = super::site(2, &[]) else {
        return;
    };
    let (hub, _nginx) = (Store::start(site.lab(), Kind::StandIn("hf")), site.nginx());
    let (weights, config) = (noise(1, 2_000_000), noise(2, 1000));
    hub.put(&[
        ("weights", &weights),
        ("config", &config),
        ("README.md", b"card"),
    ]);
    let key = has_node_key.then(|| site.node_key(&format!("hf://{repository}"), HUB));
    let flags = format!("--hub-upstream {HUB}");
    let cluster = super::cluster(&site, &flags, key.unwrap_or_default());
    for (file, content) in [("weights", &weights), ("config", &config)] {
        let program = |callers: &str| {
            let code = include_str!("read_hub.py");
            format!("python - {HUB} {repository} {file} {callers} <<'END'\n{code}END")
        };
        stays_closed(cluster.nodes(), &program, content, refusals);
    }
}

#[test]
fn a_gated_repository_stays_closed() {
    repository_stays_closed("owner/gated-xet", false, &["401", "403"]);
}

#[test]
fn the_nodes_token_opens_no_gated_repository() {
    repository_stays_closed("owner/gated-xet", true, &["401", "403"]);
}

#[test]
fn the_nodes_token_opens_no_private_repository() {
    repository_stays_closed("owner/private-xet", true, &["401", "404"]);
}
