//! `dfnode rm`.

use dfnode_tests::wait::wait_until;

use crate::fixture::Cluster;

#[test]
fn a_removal_keeps_what_others_need() {
    let cluster = Cluster::start(&[""]);
    let ([node], registry) = (cluster.each(), &cluster.source.registry);
    let one = registry.push("team/one:1", &[b"base", b"one"]).by_tag;
    let two = registry.push("team/two:1", &[b"base", b"two"]).by_tag;
    node.ok(&["pin", &two, "--hosts", "all", "--wait"]);
    node.pull(&one, &[]).unwrap();
    node.wait_until_idle();
    let said = node.ok(&["rm", &one]);
    assert!(
        said.contains("removed 3 files") && said.contains("kept 1 file"),
        "{said}"
    );
    assert!(said.contains(&two), "{said}");
    assert_eq!(node.run(&["rm", &one]).code, Some(4));
    let pinned = node.run(&["rm", &two]);
    assert!(
        pinned.code == Some(1) && pinned.stderr.contains("dfnode unpin"),
        "{pinned:#?}"
    );
    assert!(node.has(&two) && !node.has(&one));
}

#[test]
fn a_removal_counts_files_and_names_hosts() {
    let cluster = Cluster::start(&[""; 3]);
    let [first, second, absent] = cluster.each();
    for name in ["bucket/data/a", "bucket/data/b", "bucket/database"] {
        let url = cluster.source.store.put(name, b"content");
        for node in [second, absent] {
            node.get(&url);
        }
    }
    second.wait_until_idle();
    absent.stop();
    let done = first.run(&["rm", "--cluster", "s3://bucket/data/"]);
    assert_eq!(done.code, Some(1), "{done:#?}");
    let said = done.stdout;
    let line = |name: &str| {
        said.lines()
            .find(|it| it.contains(name))
            .unwrap_or_default()
    };
    assert!(said.contains("on 1 of 3 hosts"), "{said}");
    assert!(line(second.name()).contains("removed 2 files"), "{said}");
    assert!(line(absent.name()).contains("may still have it"), "{said}");
    assert_eq!(second.tasks(), 1);
    absent.start();
    wait_until("the late removal", || absent.tasks() == 1);
    assert!(absent.has("s3://bucket/database"));
    wait_until("the answers of all hosts", || {
        let done = first.run(&["rm", "--cluster", "s3://bucket/other/"]);
        done.code == Some(0) && done.stdout.starts_with("nothing matched")
    });
}

#[test]
fn a_typed_revision_spares_the_others() {
    let cluster = Cluster::start(&[""]);
    let ([node], hub) = (cluster.each(), &cluster.source.hub);
    let old = format!(
        "hf://team/model@{}",
        hub.commit("team/model", &[("a", b"old")])
    );
    hub.commit("team/model", &[("a", b"new")]);
    node.ok(&["get", &old, "-o", "old"]);
    node.ok(&["get", "hf://team/model", "-o", "new"]);
    node.wait_until_idle();
    node.ok(&["rm", "--cluster", "hf://team/model@main"]);
    assert!(node.has(&old) && node.tasks() == 1);
    node.ok(&["rm", "hf://team/"]);
    assert_eq!(node.tasks(), 0);
}

#[test]
fn a_cached_page_goes_before_its_folder() {
    let cluster = Cluster::start(&[""; 2]);
    let [first, second] = cluster.each();
    let [page, file] = ["dir/", "dir/file"].map(|name| cluster.source.publish(name, b"content"));
    second.get(&page);
    second.get(&file);
    second.wait_until_idle();
    for left in [1, 0] {
        first.ok(&["rm", "--cluster", &page]);
        assert_eq!(second.tasks(), left);
    }
}

#[test]
fn an_image_goes_with_its_last_name() {
    let cluster = Cluster::start(&[""]);
    let ([node], registry) = (cluster.each(), &cluster.source.registry);
    let [one, two] = ["team/one:1", "team/two:1"].map(|it| registry.push(it, &[b"layer"]));
    for name in [&one.by_tag, &one.by_digest] {
        for image in [&one, &two] {
            node.pull(&image.by_tag, &[]).unwrap();
        }
        node.wait_until_idle();
        node.wait_for_line(&["ls"], &[&one.by_tag]);
        assert!(node.ok(&["rm", name]).contains(&two.by_tag));
        node.ok(&["rm", &two.by_tag]);
        assert_eq!(node.tasks(), 0);
    }
    assert!(node.ok(&["block", &two.by_tag]).contains(&two.by_digest));
}

#[test]
fn a_question_keeps_no_file() {
    let cluster = Cluster::start(&[""]);
    let ([node], source) = (cluster.each(), &cluster.source);
    let one = source
        .registry
        .push("team/one:1", &[b"base", b"one"])
        .by_tag;
    let two = source
        .registry
        .push("team/two:1", &[b"base", b"two"])
        .by_tag;
    let [old, new] = [b"old", b"new"].map(|it| {
        let commit = source
            .hub
            .commit("team/model", &[("a", b"same"), ("b", it)]);
        format!("hf://team/model@{commit}")
    });
    node.pull(&one, &[]).unwrap();
    node.ok(&["get", &old, "-o", "old"]);
    node.wait_until_idle();
    for name in [&two, &new, "hf://team/model"] {
        assert!(!node.has(name), "{name}");
    }
    for name in [&one, &old] {
        let said = node.ok(&["rm", name]);
        assert!(!said.contains("kept"), "{said}");
    }
}

#[test]
fn a_folder_without_its_slash_gets_a_hint() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    node.get(&cluster.source.store.put("bucket/data/a", b"content"));
    for command in [&["rm"][..], &["rm", "--cluster"], &["block"]] {
        let done = node.run(&[command, &["s3://bucket/data"]].concat());
        let said = format!("{}{}", done.stdout, done.stderr);
        assert!(said.contains("write s3://bucket/data/"), "{said}");
    }
    assert_eq!(node.tasks(), 1);
}

#[test]
fn a_question_gives_a_model_no_name() {
    let cluster = Cluster::start(&[""]);
    let ([node], branch) = (cluster.each(), "hf://team/model");
    let commit = cluster.source.hub.commit("team/model", &[("a", b"a")]);
    let exact = format!("{branch}@{commit}");
    let listed = || node.json(&["ls"])["content"][0]["name"].take();
    node.ok(&["get", &exact, "-o", "exact"]);
    node.wait_for_line(&["has", branch], &["yes"]);
    assert_eq!(listed(), exact);
    node.ok(&["get", branch, "-o", "branch"]);
    assert_eq!(listed(), branch);
}

#[test]
fn an_emptied_cache_mentions_references_only_if_it_has_some() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    node.get(&cluster.source.publish("file", b"text"));
    node.wait_until_idle();
    let said = node.ok(&["rm", "--all"]);
    assert!(said.ends_with("; the cache is empty\n"), "{said}");
    std::fs::write(node.path("own"), vec![1; 1_000_000]).unwrap();
    node.ok(&["share", "own"]);
    let said = node.ok(&["rm", "--all"]);
    assert!(said.contains("shared by reference"), "{said}");
}

#[test]
fn the_other_files_of_a_preheat_stay() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let by_path = ["kept", "removed"].map(|it| cluster.source.publish(it, b"content"));
    let file = cluster.source.publish("download", b"text");
    let by_query = [1, 2].map(|id| format!("{file}?id={id}"));
    for [kept, removed] in [by_path, by_query] {
        node.ok(&["preheat", &kept, &removed, "--wait"]);
        wait_until("the removal", || {
            node.run(&["rm", &removed]).code == Some(0)
        });
        assert!(node.has(&kept) && !node.has(&removed), "{kept}");
    }
}

#[test]
fn a_restart_repeats_no_removal() {
    let cluster = Cluster::start(&[""; 2]);
    let [first, second] = cluster.each();
    let [again, missed] = ["again", "missed"].map(|it| cluster.source.publish(it, b"content"));
    let remove_while_down = |url: &str| {
        second.wait_until_idle();
        second.stop();
        first.ok(&["rm", "--cluster", url]);
        second.start();
        wait_until("the missed removal", || !second.has(url));
    };
    second.get(&again);
    second.get(&missed);
    remove_while_down(&again);
    second.get(&again);
    remove_while_down(&missed);
    assert!(second.has(&again));
}

#[test]
fn a_removal_spares_what_follows_it() {
    let cluster = Cluster::start(&[""; 3]);
    let [asking, behind, ahead] = cluster.each();
    behind.set_clock(-3600);
    ahead.set_clock(3600);
    let url = cluster.source.publish("file", b"content");
    let hosts = [asking, behind, ahead];
    asking.ok(&["preheat", &url, "--wait"]);
    for node in hosts {
        node.wait_until_idle();
    }
    assert_eq!(asking.json(&["rm", "--cluster", &url])["removed_on"], 3);
    behind.get(&url);
    asking.ok(&["preheat", &url, "--wait"]);
    // A new label follows the announcement of the removal through gossip.
    asking.configure("label = ['after=removal']");
    asking.ok(&["reload"]);
    for node in hosts {
        node.wait_for_line(&["hosts"], &["after=removal"]);
        assert!(node.has(&url), "{}", node.name());
    }
}

#[test]
fn a_missed_removal_spares_later_downloads() {
    let cluster = Cluster::start(&[""; 2]);
    let [first, second] = cluster.each();
    let [again, unused] = ["again", "unused"].map(|name| {
        cluster
            .source
            .store
            .put(&format!("bucket/data/{name}"), b"content")
    });
    second.get(&again);
    second.get(&unused);
    second.wait_until_idle();
    second.stop();
    first.run(&["rm", "--cluster", &again]);
    first.run(&["rm", "--cluster", "s3://bucket/data/"]);
    second.cut_off();
    second.start();
    second.get(&again);
    second.reconnect();
    wait_until("the missed removal", || !second.has(&unused));
    assert!(second.has(&again));
}
