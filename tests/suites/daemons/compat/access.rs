//! What 0.5.0 records about access: pins that keep it, and the tokens that the hub has accepted and refused.

use std::fs;

use dfnode_tests::lab::{Finished, Job};
use dfnode_tests::releases::{Released, SIXTH};
use dfnode_tests::wait::wait_until;

use super::{Content, WEIGHTS, begin_outage, start, upgrade};
use crate::fixture::{Cluster, Node, Permissions, Readers};

const AUTHOR: &str = "hf_author";
const READER: &str = "hf_reader";
const FORMER: &str = "hf_former";

fn run(node: &Node, token: &str, args: &[&str]) -> Finished {
    let mut command = node.command(args);
    command.env("HF_TOKEN", token);
    Job::new(command).run()
}

fn gate(tokens: &[&'static str]) -> Permissions {
    let files = ["config.json", WEIGHTS].map(|it| (it, Readers::Tokens(tokens.to_vec())));
    Permissions {
        gated: Some(true),
        files: files.into(),
        ..Permissions::default()
    }
}

impl Content {
    fn loads(&self, node: &Node, token: &str) -> bool {
        let login = format!("Bearer {token}");
        let loaded = node.load_model(&self.name, &[("authorization", &login)]);
        loaded.as_ref() == Ok(&self.files)
    }

    /// Loads the model until its pin keeps the token's access, which a daemon notes in the background.
    fn earn_access(&self, cluster: &Cluster, node: &Node, token: &str) {
        wait_until("the token's acceptance", || {
            assert!(self.loads(node, token));
            cluster.source.hub.fail_with(503);
            let is_kept = self.loads(node, token);
            cluster.source.hub.switch_on();
            is_kept
        });
    }
}

#[test]
fn the_sixth_releases_access_outlasts_an_upgrade() {
    let Some(released) = Released::find(SIXTH) else {
        return;
    };
    let cluster = start(&released);
    let ([first, second], hub) = (cluster.each(), &cluster.source.hub);
    let [public, kept] = ["public", "kept"].map(|name| Content::publish(&cluster, name, 1));
    hub.set_permissions(&kept.name, gate(&[AUTHOR, READER, FORMER]));
    let pin = [
        "pin",
        &public.model,
        &kept.model,
        "--hosts=all",
        "--keep-access=7d",
        "--wait",
    ];
    run(first, AUTHOR, &pin).expect_success("pin");
    kept.earn_access(&cluster, second, READER);
    kept.earn_access(&cluster, first, FORMER);
    hub.set_permissions(&kept.name, gate(&[AUTHOR, READER]));
    assert!(!kept.loads(first, FORMER));

    begin_outage(&cluster);
    let weights = format!("/hf/{}/resolve/main/{WEIGHTS}", kept.name);
    for upgraded in [first, second] {
        upgrade(&cluster, upgraded);
        for node in [first, second] {
            public.expect_model(node);
            public.expect_by_get(node, &public.model);
            for token in [AUTHOR, READER] {
                wait_until(&format!("the model for {token}"), || {
                    kept.loads(node, token)
                });
                let output = format!("{token}-{}", upgraded.name());
                run(node, token, &["get", &kept.model, "-o", &output]).expect_success("get");
                let got = fs::read(node.path(&format!("{output}/{WEIGHTS}"))).unwrap();
                assert!(got == kept.files[WEIGHTS]);
            }
            assert!(node.fetch(&weights, &[]).is_err());
            for token in [FORMER, "hf_stranger"] {
                let login = format!("Bearer {token}");
                assert!(
                    node.fetch(&weights, &[("authorization", &login)]).is_err(),
                    "{token}"
                );
            }
        }
    }
}

#[test]
fn the_sixth_releases_pin_outlasts_a_mirrors_vendor() {
    let Some(released) = Released::find(SIXTH) else {
        return;
    };
    let cluster = start(&released);
    let ([first, second], source) = (cluster.each(), &cluster.source);
    for hub in [&source.hub, &source.vendor] {
        hub.commit("team/model", &[(WEIGHTS, b"content")]);
        hub.set_permissions("team/model", gate(&[AUTHOR]));
    }
    let without_endpoint = |node: &Node, args: &[&str]| {
        let mut command = node.command(args);
        command.env("HF_TOKEN", AUTHOR).env_remove("HF_ENDPOINT");
        Job::new(command).run().expect_success(args[0]);
    };
    without_endpoint(
        first,
        &[
            "pin",
            "hf://team/model",
            "--hosts=all",
            "--keep-access=7d",
            "--wait",
        ],
    );
    source.vendor.fail_with(503);
    upgrade(&cluster, second);
    without_endpoint(second, &["get", "hf://team/model"]);
    assert_eq!(fs::read(second.path("model/weights")).unwrap(), b"content");
}

#[test]
fn only_the_guesses_in_the_sixth_releases_images_are_checked() {
    let Some(released) = Released::find(SIXTH) else {
        return;
    };
    let cluster = start(&released);
    let ([first, second], registry) = (cluster.each(), &cluster.source.registry);
    let [deleted, guessed] = ["deleted", "guessed"].map(|it| Content::publish(&cluster, it, 1));
    // The note of the layer then names another repository than the pin's.
    let base = registry.push("team/base:1", &[&deleted.files[WEIGHTS][1..]]);
    first.ok(&["preheat", &base.by_tag, "--hosts=all", "--wait"]);
    first.ok(&["pin", &deleted.by_tag, "--hosts=all", "--wait"]);
    registry.delete(&deleted.name);
    registry.delete("team/base");
    registry.make_private(&format!("{}/blobs", guessed.name), "me:pw");
    fs::create_dir(first.path(".docker")).unwrap();
    let login = r#"{"auths": {"registry.test": {"auth": "bWU6cHc="}}}"#;
    fs::write(first.path(".docker/config.json"), login).unwrap();
    first.ok(&["pin", &guessed.by_tag, "--hosts=all", "--wait"]);

    for node in [second, first] {
        upgrade(&cluster, node);
    }
    wait_until("the check of both blobs", || {
        first.log().matches("does not give this part").count() >= 2
    });
    begin_outage(&cluster);
    for node in [first, second] {
        wait_until("the withdrawal", || {
            node.pull(&guessed.by_tag, &[]).is_err()
        });
        deleted.expect_image(node, &deleted.by_tag);
    }
}
