//! `dfnode preheat`.

use std::fs;

use dfnode_tests::files::noise;
use dfnode_tests::lab::Job;
use dfnode_tests::servers::counting::Resource;
use dfnode_tests::wait::wait_until;

use crate::fixture::{Cluster, url};

#[test]
fn files_and_folders_are_preheated_in_their_new_version() {
    let cluster = Cluster::start(&["", "label = ['gpu=h100']", ""]);
    let [asking, chosen, other] = cluster.each();
    let (model, new) = (url("model"), noise(2, 3_000_001));
    cluster.source.publish("model", &noise(1, 3_000_000));
    chosen.get(&model);
    cluster.source.publish("model", &new);
    let links = (0..40).map(|number| {
        cluster.source.publish(
            &format!("set/{number}"),
            &noise(number, usize::try_from(number).unwrap() * 1000),
        );
        format!("<a href=\"{number}\">{number}</a>")
    });
    let mut page = Resource::file(links.collect::<String>().as_bytes());
    page.headers.push(("content-type", "text/html".to_owned()));
    cluster.source.put("set/", &page);
    let requests = || [chosen, other].map(|node| cluster.source.requests_of(node));
    let before = requests();

    asking.ok(&["preheat", &model, "--label", "gpu=h100", "--wait"]);
    asking.ok(&[
        "preheat",
        "-r",
        &url("set"),
        "--exclude",
        "39",
        "--label",
        "gpu=h100",
        "--wait",
    ]);
    assert_eq!(requests(), before, "only the asking host reads");
    let names = ["model", "set/", "set/0", "set/38", "set/39"].map(url);
    assert_eq!(
        names.clone().map(|name| chosen.has(&name)),
        [true, true, true, true, false]
    );
    assert_eq!(names.map(|name| other.has(&name)), [false; 5]);
    let summary = chosen.json(&["get", &model, "-o", "got"]);
    assert!(fs::read(chosen.path("got")).unwrap() == new);
    assert_eq!(summary["from_cache"], new.len());

    assert_eq!(asking.run(&["preheat", &url("none")]).code, Some(4));
    assert_eq!(
        asking.run(&["preheat", &model, "--hosts", "nobody"]).code,
        Some(2)
    );
    wait_until("the ends on another node", || {
        other.ok(&["jobs"]).matches(" ready ").count() == 2
    });
}

#[test]
fn any_node_cancels_and_reports_a_dead_feeder() {
    let cluster = Cluster::start(&[""; 2]);
    let [asking, other] = cluster.each();
    let slow = Resource::file(&noise(1, 30_000_000)).slowly(100_000);
    let slow = cluster.source.put("slow", &slow);
    let begin = || asking.json(&["preheat", &slow])["id"].to_string();
    let id = begin();
    other.ok(&["jobs", &id, "--cancel"]);
    wait_until("the end of the read", || asking.figure("downloads") == 0);
    assert_eq!(asking.json(&["jobs", &id])["state"], "cancelled");

    let id = begin();
    assert_eq!(other.json(&["jobs", &id])["state"], "running");
    asking.stop();
    let failed = other.run(&["jobs", &id, "--wait"]);
    assert!(
        failed.code == Some(1)
            && failed
                .stderr
                .contains("the host that started the job went away"),
        "{failed:#?}"
    );
}

#[test]
fn a_login_is_used_or_its_absence_explained() {
    let cluster = Cluster::start(&[""]);
    let ([node], registry) = (cluster.each(), &cluster.source.registry);
    let [private, public] =
        ["team/app:1", "open:1"].map(|it| registry.push(it, &[it.as_bytes()]).by_tag);
    registry.make_private("team/app", "robot:dummy");
    fs::create_dir(node.path(".docker")).unwrap();
    let save = |text: &str| {
        fs::write(
            node.path(".docker/config.json"),
            format!("\u{feff}{text}\r\n"),
        )
        .unwrap();
    };
    let login = r#"{"auths": {"registry.test/team": {"username": "robot", "password": "dummy"}}}"#;
    for (text, cause) in [
        (
            login.replace("team", "other"),
            "only for registry.test/other",
        ),
        (
            login.replace("dummy", "wrong"),
            "the entry registry.test/team",
        ),
        (login.replace("}}}", "},}}"), "trailing comma"),
    ] {
        save(&text);
        for command in ["preheat", "has"] {
            let done = node.run(&[command, &private]);
            assert!(
                done.code != Some(0) && done.stderr.contains(cause),
                "{done:#?}"
            );
        }
    }
    let done = node.run(&["preheat", &public]);
    assert!(
        done.expect_success("preheat")
            .stderr
            .contains("trailing comma")
    );
    save(login);
    node.ok(&["preheat", &private, "--wait"]);
}

#[test]
fn each_bucket_is_read_in_its_region() {
    let cluster = Cluster::start(&[""]);
    let ([node], store) = (cluster.each(), &cluster.source.store);
    for bucket in ["east", "west", "north"] {
        store.put(&format!("{bucket}/key"), bucket.as_bytes());
        store.set_region(bucket, &format!("eu-{bucket}-1"));
    }
    let mut command = node.command(&[
        "preheat",
        "s3://east/key",
        "s3://west/",
        "s3://north/key",
        "--wait",
    ]);
    command.envs([
        ("AWS_ACCESS_KEY_ID", "dummy"),
        ("AWS_SECRET_ACCESS_KEY", "dummy"),
    ]);
    Job::new(command).run().expect_success("preheat");
    assert_eq!(node.tasks(), 3);
}

#[test]
fn skipped_files_are_named() {
    let cluster = Cluster::start(&[""]);
    for key in ["bucket/a", "bucket/a/b"] {
        cluster.source.store.put(key, b"object");
    }
    let done = cluster.nodes[0].run(&["preheat", "s3://bucket", "--wait"]);
    let expected = "skipped s3://bucket/a: a folder has the same name";
    assert!(
        done.stdout.contains("1 file ") && done.stderr.contains(expected),
        "{done:#?}"
    );
}

#[test]
fn a_listing_stops_at_the_limit() {
    let cluster = Cluster::start(&[""]);
    let links = (0..10_001).map(|number| format!("<a href=\"{number}.bin\">x</a>"));
    let links: String = links.chain(["<a href=\"d/\">d</a>".to_owned()]).collect();
    let mut page = Resource::file(links.as_bytes());
    page.headers.push(("content-type", "text/html".to_owned()));
    // A request for the sixth level would end with another error.
    for depth in 1..=5 {
        cluster.source.put(&"d/".repeat(depth), &page);
    }
    let done = cluster.nodes[0].run(&["preheat", "-r", &url("d/")]);
    assert!(
        done.code == Some(2) && done.stderr.contains("at most 50000 files"),
        "{done:#?}"
    );
    let requests = cluster.source.requests_of(&cluster.nodes[0]);
    assert!(requests < 1000, "{requests} requests for broken links");
}

#[test]
fn an_ended_preheat_does_not_speak_for_the_cache() {
    let cluster = Cluster::start(&[""]);
    let ([node], registry) = (cluster.each(), &cluster.source.registry);
    let image = registry.push("team/app:1", &[b"old"]).by_tag;
    node.ok(&["preheat", &image, "--wait"]);
    node.wait_for_line(&["jobs", &image, "--wait"], &["when it ended"]);
    wait_until("the removal", || {
        node.run(&["rm", &image]);
        node.tasks() == 0
    });
    assert!(!node.has(&image));
    node.wait_for_line(&["jobs", &image], &["only 0 of 1 hosts", "removed"]);
    node.ok(&["block", &image]);
    node.wait_for_line(&["jobs", &image], &["short", "refuses it"]);
    node.ok(&["unblock", &image]);
    registry.push("team/app:1", &[b"new"]);
    node.pull(&image, &[]).unwrap();
    wait_until("the later image", || node.has(&image));
}

#[test]
fn files_that_differ_in_the_query_are_all_counted() {
    let cluster = Cluster::start(&[""; 2]);
    let ([node, _], file) = (cluster.each(), cluster.source.publish("download", b"text"));
    let [one, other] = [1, 2].map(|id| format!("{file}?id={id}"));
    node.ok(&["preheat", &one, &other, "--wait"]);
    let all = &node.json(&["ls", "--all"])["content"];
    assert!(
        all[0]["files"] == 2 && all[0]["holders"]["count"] == 2 && all[1].is_null(),
        "{all:#}"
    );
}

#[test]
fn a_preheat_says_that_it_has_fewer_hosts() {
    let cluster = Cluster::start(&[""]);
    let file = cluster.source.publish("file", b"text");
    let done = cluster.nodes[0].run(&["preheat", &file, "--hosts", "9", "--wait"]);
    assert!(
        done.code == Some(0) && done.stderr.contains("1 of the 9 hosts"),
        "{done:#?}"
    );
}

#[test]
fn a_pin_outlasts_a_fault_of_its_source() {
    let cluster = Cluster::start(&[""; 2]);
    let ([node, other], store) = (cluster.each(), &cluster.source.store);
    let first = cluster.source.publish("first", b"text");
    store.put("bucket/key", b"object");
    store.switch_off();
    let second = "http://store.test/bucket/key";
    let id = node.json(&["pin", &first, second, "--hosts", "2"])["id"].to_string();
    wait_until("a failed download", || node.log().contains("keeps trying"));
    store.switch_on();
    node.ok(&["jobs", &id, "--wait"]);
    assert!(other.has(second));
}

#[test]
fn a_definite_answer_ends_a_pin() {
    let cluster = Cluster::start(&[""]);
    let ([node], source) = (cluster.each(), &cluster.source);
    let first = source.publish("first", b"text");
    source.store.fail_with(400);
    for (second, cause) in [
        (
            source.put("private", &Resource::file(b"text").only_for("Bearer x")),
            "401",
        ),
        (
            source.put("circle", &Resource::redirect("/circle", ("x-any", "1"))),
            "redirect",
        ),
        ("http://store.test/bucket/key".to_owned(), "400"),
        ("s3://bucket/key".to_owned(), "400"),
    ] {
        let id = node.json(&["pin", &first, &second])["id"].to_string();
        wait_until(&second, || node.json(&["jobs", &id])["state"] == "failed");
        let error = node.json(&["jobs", &id])["error"].to_string();
        assert!(error.contains(cause), "{second}: {error}");
    }
}
