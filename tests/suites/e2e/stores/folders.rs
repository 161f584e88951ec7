//! Folders and lists: filters, what is missing, and going on.

use std::time::Duration;
use std::{env, fs};

use dfnode_tests::cluster::{Cluster, Node, Options};
use dfnode_tests::lab::{Job, has_programs};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::sizes::rounds;
use dfnode_tests::stores::{Kind, Store, tool};

/// Runs a Python program beside a daemon, in a folder that Apache's user can read.
fn run_python(code: &str, arguments: &str) {
    let Some((lab, _turn)) = super::lab(1) else {
        return;
    };
    let (store, folder) = (Store::start(&lab, Kind::Nas), tempfile::tempdir().unwrap());
    let mut node = Node::new(&lab.hosts()[0], Options::default());
    node.start_and_wait();
    let folder = folder.path().display();
    let script = format!(
        "cd {folder}; chmod 755 .; umask 022; python3 -X utf8 - {arguments} <<'END'\n{code}END"
    );
    let done = Job::new(store.shell(&node, &script))
        .within(Duration::from_mins(30))
        .run();
    eprintln!("{}", done.stdout);
    done.expect_success("the downloads");
}

#[test]
fn random_trees_arrive_whole_or_fail() {
    if has_programs(&["nginx", "apache2", "caddy"]) {
        let seed = env::var("DFNODE_RANDOM_SEED").unwrap_or_else(|_| "1".to_owned());
        let (rclone, count) = (tool("conda/bin/rclone"), rounds(100, 1000));
        run_python(
            include_str!("random_trees.py"),
            &format!("{} {seed} {count}", rclone.display()),
        );
    }
}

#[test]
fn odd_folders_arrive_whole_or_fail() {
    run_python(include_str!("odd_folders.py"), "");
}

#[test]
fn a_list_says_what_is_missing_and_goes_on() {
    let Some((lab, _turn)) = super::lab(1) else {
        return;
    };
    let (mut origin, store) = (Origin::start(lab.source()), Store::start(&lab, Kind::Nas));
    // No daemon runs, so one embedded node serves all files.
    let node = Node::new(&lab.hosts()[0], Options::default());
    for name in ["a", "b"] {
        origin.publish(name, name.as_bytes());
    }
    let script = r"printf '\xef\xbb\xbf# mine\r\nhttp://source.test/a\r\n\r\nhttp://source.test/late' > list
        exits 4 dfnode get http://source.test/b -i list -o out 2> said; cat said
        grep -q '2 files' said; grep -q '^  out/late: .*404' said; [ $(cat out/a out/b) = ab ]
        exits 2 dfnode get http://source.test/a http://source.test/x/a 2> said; grep 'both be saved' said
        printf '\nftp://h/x' >> list; exits 2 dfnode get -i list 2> said; grep 'list, line 5' said";
    store.run(&node, script);
    origin.publish("late", b"c");
    let script = "dfnode get http://source.test/{a,b,late} -o out 2> said; cat said
        grep -q '3 files, 2 unchanged' said; [ $(cat out/*) = abc ]";
    store.run(&node, script);
    origin.stop();
    let script = "dfnode get http://source.test/{a,b} -o out --max-age 0 --json > lines
        [ $(grep '\"unconfirmed\":true' lines | grep -c '\"unchanged\":true') = 2 ]";
    store.run(&node, script);
}

#[test]
fn only_selected_files_below_the_url_are_saved() {
    let Some((lab, _turn)) = super::lab(1) else {
        return;
    };
    let (origin, store) = (Origin::start(lab.source()), Store::start(&lab, Kind::Nas));
    let cluster = Cluster::start(&lab);
    let files = [
        "tree/a.json",
        "tree/a.bin",
        "tree/old/b.json",
        "tree/new/b.json",
        "beside.json",
    ];
    for name in files {
        fs::create_dir_all(origin.file(name).parent().unwrap()).unwrap();
        fs::write(origin.file(name), name).unwrap();
    }
    store.put(&files.map(|name| (name, name.as_bytes())));
    let script = format!(
        r#"for url in http://source.test $URL; do
            rm -rf tree; dfnode get -r $url/tree --include '*.json' --exclude old
            [ "$(echo $(find tree -type f | sort))" = 'tree/a.json tree/new/b.json' ]
        done
        ln -s ../beside.json {tree}/out; ln -s a.bin {tree}/in
        exits 1 dfnode get $URL/tree/ -o all 2> said; grep 'all/out: .*leads out' said; cmp all/in all/a.bin

        # A link in the output leads nowhere, and an empty folder among several is missing.
        mkdir linked away; ln -s ../away linked/new
        exits 1 dfnode get -r http://source.test/tree -o linked 2> said; grep 'new is a link' said; rmdir away
        exits 4 dfnode get $URL/tree/old/ $URL/typo/ -o some 2> said; grep some/typo said; [ -f some/old/b.json ]
        exits 2 dfnode get s3://bucket/a hf://owner/model --endpoint http://source.test

        # The download outlives the reader of its report.
        dfnode get -r http://source.test/tree -o piped --json --files-at-once 1 | true; [ $(find piped -type f | wc -l) = 4 ]"#,
        tree = store.path("tree").display()
    );
    store.run(&cluster.nodes()[0], &script);
}

#[test]
fn a_listing_validates_public_objects() {
    let Some((lab, _turn)) = super::lab(2) else {
        return;
    };
    let options = Options {
        run: vec!["--max-age".to_owned(), "1ms".to_owned()],
        ..Options::default()
    };
    let (store, cluster) = (
        Store::start(&lab, Kind::Minio),
        Cluster::start_with(&lab, &options),
    );
    let [first, second] = cluster.nodes() else {
        unreachable!("two hosts")
    };
    store.put(&[("data/a", b"a"), ("data/b", b"b")]);
    let client = super::logins::minio_client();
    let get = "dfnode get $URL/data/ --anonymous -o out";
    store.run(
        first,
        &format!("{client}; mc anonymous set download m/bucket; {get}"),
    );
    store.put(&[("data/b", b"new")]);
    // The bucket still lists `a`, but any request for it would fail.
    let policy = r#"{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Principal": "*",
        "Action": ["s3:ListBucket", "s3:GetObject"], "Resource": ["arn:aws:s3:::bucket", "arn:aws:s3:::bucket/data/b"]}]}"#;
    let script = format!(
        "{client}; echo '{policy}' > policy; mc anonymous set-json policy m/bucket; {get}; [ $(cat out/*) = anew ]"
    );
    store.run(second, &script);
}

#[test]
fn a_filters_page_is_not_the_listed_object() {
    let Some((lab, _turn)) = super::lab(1) else {
        return;
    };
    let (store, cluster) = (
        Store::start(&lab, Kind::StandIn("oss")),
        Cluster::start(&lab),
    );
    let node = &cluster.nodes()[0];
    for (page, what, said) in [
        ("<html>", "data/a", "web page"),
        ("blocked", "data/", "lists 5 bytes"),
    ] {
        store.put(&[("data/a", b"right"), ("filter", page.as_bytes())]);
        let get = format!("if dfnode get $URL/{what} -o out 2> said; then false; fi");
        store.run(
            node,
            &format!("{get}; cat said; grep '{said}' said; test ! -f out -a ! -e out/a"),
        );
    }
    store.put(&[("filter", b"")]);
    store.run(node, "dfnode get $URL/data/ -o out; grep right out/a");
}
