//! Which hub a name without an endpoint means, on hosts that have a `hub-upstream`.

use std::fs;

use dfnode_tests::lab::{Finished, Job};

use crate::fixture::{Cluster, Node, Permissions, Readers};

const SETTINGS: &str = "drain-timeout = '0s'";
const TOKEN: &str = "hf_dummy";
/// A token that does not have the vendor's form.
const OTHER_TOKEN: &str = "dummy";
/// Neither its name nor its size tells that this is the gated file.
const GATED: &str = "terms.md";
const FILES: [(&str, &[u8]); 2] = [("notice.md", b"open"), (GATED, b"weights")];

fn run(node: &Node, token: &str, line: &str) -> Finished {
    let mut command = node.command(&line.split(' ').collect::<Vec<_>>());
    command.env("HF_TOKEN", token).env_remove("HF_ENDPOINT");
    Job::new(command).run()
}

fn readers() -> Readers {
    Readers::Tokens(vec![TOKEN, OTHER_TOKEN])
}

fn gated() -> Permissions {
    Permissions {
        files: [(GATED, readers())].into(),
        ..Permissions::default()
    }
}

fn private() -> Permissions {
    Permissions {
        repository: readers(),
        ..Permissions::default()
    }
}

/// Gives both hubs the same commit.
fn publish(cluster: &Cluster, model: &str, upstream: Permissions, vendor: Permissions) {
    let source = &cluster.source;
    for (hub, permissions) in [(&source.hub, upstream), (&source.vendor, vendor)] {
        hub.commit(model, &FILES);
        hub.set_permissions(model, permissions);
    }
}

#[track_caller]
fn expect_model(node: &Node, token: &str, model: &str, content: &[u8]) {
    let output = tempfile::tempdir_in(node.path("")).unwrap();
    let line = format!("get hf://{model} -o {}", output.path().display());
    run(node, token, &line).expect_success(&line);
    assert_eq!(fs::read(output.path().join(GATED)).unwrap(), content);
}

#[track_caller]
fn expect_remedies(cluster: &Cluster, token: &str, model: &str) {
    for line in [
        format!("get hf://{model} -o out"),
        format!("get hf://{model}/{GATED} -o -"),
        format!("pin hf://{model} --hosts=1 --wait"),
    ] {
        let done = run(&cluster.nodes[0], token, &line);
        let remedies = ["HF_ENDPOINT=http://hub.test", "hub-upstream-is-mirror"];
        let names_both = remedies.iter().all(|it| done.stderr.contains(it));
        assert!(done.code != Some(0) && names_both, "{line}: {done:#?}");
    }
    for hub in [&cluster.source.hub, &cluster.source.vendor] {
        let answers = hub.answers(model);
        assert!(answers.iter().all(|it| it.token != token), "{answers:#?}");
    }
}

#[test]
fn an_open_model_costs_no_further_request() {
    let cluster = Cluster::start(&[""]);
    let ([node], source) = (cluster.each(), &cluster.source);
    let [plain, with_token] = [("team/a", ""), ("team/b", TOKEN)].map(|(model, token)| {
        publish(&cluster, model, Permissions::default(), gated());
        expect_model(node, token, model, b"weights");
        assert!(source.vendor.answers(model).is_empty());
        source.hub.answers(model)
    });
    assert!(with_token.iter().all(|it| it.token.is_empty()));
    assert!(with_token.len() <= plain.len(), "{with_token:#?}");
}

#[test]
fn a_mirrors_gated_model_comes_from_the_vendor() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    // Each command has a model of its own, so none gains from the choice of another.
    for (name, line) in [
        ("whole", "get MODEL"),
        ("file", "get MODEL/terms.md"),
        ("dry", "get MODEL/terms.md --dry-run"),
        ("cached", "get MODEL --hub-cache -o hub"),
        ("pinned", "pin MODEL --hosts=1 --wait"),
        ("pinned-file", "pin MODEL/terms.md --hosts=1 --wait"),
    ] {
        let model = format!("team/{name}");
        publish(&cluster, &model, gated(), gated());
        run(
            node,
            TOKEN,
            &line.replace("MODEL", &format!("hf://{model}")),
        )
        .expect_success(line);
        let answers = cluster.source.hub.answers(&model);
        assert!(answers.iter().all(|it| it.token.is_empty()), "{line}");
    }
    for line in ["has hf://team/whole", "has hf://team/pinned"] {
        run(node, TOKEN, line).expect_success(line);
    }
    for line in ["has hf://team/pinned", "ls"] {
        run(node, OTHER_TOKEN, line);
    }
    expect_remedies(&cluster, OTHER_TOKEN, "team/pinned");
}

#[test]
fn a_namesake_gets_no_token() {
    let cluster = Cluster::start(&[""]);
    let source = &cluster.source;
    publish(&cluster, "team/hidden", private(), Permissions::default());
    source.hub.remove("team/hidden");
    publish(&cluster, "team/private", private(), private());
    publish(&cluster, "team/open", gated(), Permissions::default());
    publish(&cluster, "team/other-commit", gated(), gated());
    source.hub.commit("team/other-commit", &FILES);
    let forged = source.vendor.commit("team/forged", &[(GATED, b"another")]);
    publish(&cluster, "team/forged", gated(), gated());
    source.vendor.roll_back("team/forged", &forged);
    for name in ["hidden", "private", "open", "other-commit", "forged"] {
        expect_remedies(&cluster, TOKEN, &format!("team/{name}"));
    }
}

#[test]
fn a_key_of_the_node_leads_to_no_namesake() {
    let cluster = Cluster::prepare(&[""]);
    let [node] = cluster.each();
    let file = node.path("own.env");
    fs::write(&file, format!("HF_TOKEN={OTHER_TOKEN}")).unwrap();
    node.configure(&format!(
        "[source.own]\nurl = 'hf://team/model'\nendpoint = 'http://hub.test'\nusers = ['*']\ncredentials = '{file}'"
    ));
    node.start();
    publish(&cluster, "team/model", private(), Permissions::default());
    expect_model(node, TOKEN, "team/model", b"weights");
    assert!(cluster.source.vendor.answers("team/model").is_empty());
}

#[test]
fn a_declared_mirror_needs_no_proof() {
    let cluster = Cluster::start(&["hub-upstream-is-mirror = true"]);
    let [node] = cluster.each();
    publish(&cluster, "team/lacking", private(), Permissions::default());
    cluster.source.hub.remove("team/lacking");
    publish(&cluster, "team/private", private(), private());
    publish(&cluster, "team/gated", gated(), gated());
    for model in ["team/lacking", "team/private", "team/gated"] {
        expect_model(node, OTHER_TOKEN, model, b"weights");
        for line in [
            format!("has hf://{model}"),
            format!("pin hf://{model} --hosts=1 --wait"),
        ] {
            run(node, OTHER_TOKEN, &line).expect_success(&line);
        }
    }
    publish(&cluster, "team/open", private(), Permissions::default());
    expect_remedies(&cluster, TOKEN, "team/open");
}

#[test]
fn a_pin_remembers_its_hub() {
    const MODEL: &str = "team/model";
    let cluster = Cluster::prepare(&[SETTINGS; 2]);
    cluster.start_first(1);
    let ([first, late], source) = (cluster.each(), &cluster.source);
    for hub in [&source.hub, &source.vendor] {
        hub.commit(MODEL, &[(GATED, b"weights"), ("config.json", b"{}")]);
        let mut permissions = gated();
        permissions.files.insert("config.json", readers());
        hub.set_permissions(MODEL, permissions);
    }
    run(
        first,
        TOKEN,
        "pin hf://team/model --hosts=all --keep-access=7d --wait",
    )
    .expect_success("pin");
    source.vendor.fail_with(503);
    late.start();
    late.wait_for_line(&["jobs"], &["ready", "2/2"]);
    expect_model(late, TOKEN, MODEL, b"weights");
    let expect_after_restart = |content: &[u8]| {
        first.stop();
        first.start();
        first.wait_for_hosts(2);
        expect_model(first, TOKEN, MODEL, content);
    };
    source.hub.commit(MODEL, &[(GATED, b"later")]);
    expect_after_restart(b"weights");
    source.hub.fail_with(503);
    expect_after_restart(b"weights");

    // What the upstream gives comes from it.
    source.hub.switch_on();
    source.hub.set_permissions(MODEL, Permissions::default());
    expect_after_restart(b"later");

    source.hub.remove(MODEL);
    source.vendor.switch_on();
    expect_after_restart(b"weights");
    run(first, TOKEN, "unpin hf://team/model").expect_success("unpin");
    expect_remedies(&cluster, "hf_unused", MODEL);
}
