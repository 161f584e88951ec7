//! Settings as users write them: encodings, mistakes and proxy variables.

use std::fs;
use std::process::Command;

use dfnode_tests::binary::dfnode_path;
use dfnode_tests::checks::{expect_right, output};
use dfnode_tests::cluster::{Cluster, Node, Options};
use dfnode_tests::files::sha256;
use dfnode_tests::lab::{Finished, Job, Lab, Shape, share_turn};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::wait::wait_until;
use tempfile::TempDir;

/// Runs `dfnode config VERB` in a folder with these files. The first is the configuration.
fn config(verb: &str, files: &[(&str, &[u8])], variables: &[(&str, &str)]) -> Finished {
    let folder = TempDir::new().unwrap();
    for (name, content) in files {
        fs::write(folder.path().join(name), content).unwrap();
    }
    let mut command = Command::new(dfnode_path());
    command
        .env_clear()
        .envs(variables.iter().copied())
        .current_dir(&folder);
    command.args(["config", verb, "--data=data", "--config", files[0].0]);
    Job::new(command).run()
}

#[track_caller]
fn expect_all(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no `{part}` in:\n{text}");
    }
    assert!(!text.contains("s3cret"), "{text}");
}

#[test]
fn files_saved_on_windows_form_a_cluster() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let encodings: [fn(&str) -> Vec<u8>; 3] = [
        |text| text.as_bytes().to_vec(),
        |text| text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ];
    let lab = Lab::new(4, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let mut cluster = Cluster::prepare(&lab, &Options::default());
    cluster.node_mut(0).start_and_wait();
    let mut nodes = Vec::new();
    for (host, encode) in lab.hosts()[1..].iter().zip(encodings) {
        let save = |name: &str, text: &str| {
            let path = host.dir().join(name);
            fs::write(
                &path,
                encode(&format!("\u{feff}{text}").replace('\n', "\r\n")),
            )
            .unwrap();
            path.display().to_string()
        };
        let key = save(
            "key",
            &fs::read_to_string(lab.dir().join("cluster.key")).unwrap(),
        );
        let members = save("members", "peer-a # Büro\n");
        let ca = save("ca", &fs::read_to_string(origin.ca()).unwrap());
        let settings = format!("cluster-key = '{key}'\njoin-file = '{members}'\ncacert = '{ca}'\n");
        let mut node = Node::new(host, Options::default());
        node.set_env("DFNODE_CONFIG", &save("settings", &settings));
        node.start_and_wait();
        wait_until("joining", || node.members() > Some(1));
        origin.publish(host.name(), b"content");
        let done = node
            .get(&origin.https_url(host.name()), &output(&node))
            .run();
        expect_right(&node, &done, &sha256(b"content"));
        nodes.push(node);
    }
}

#[test]
fn other_encodings_are_named_for_every_file() {
    let settings = b"cluster-key = 'key'\njoin-file = 'members'\ncacert = 'ca'";
    for (bytes, name) in [
        (&b"\xff\xfe\0\0#\0\0\0"[..], "UTF-32"),
        (b"# B\xfcro", "Latin-1"),
    ] {
        let files = [
            ("c", &settings[..]),
            ("key", bytes),
            ("members", bytes),
            ("ca", bytes),
        ];
        let done = config("check", &files, &[]);
        assert_eq!(done.stderr.matches(name).count(), 3, "{done:#?}");
        expect_all(
            &config("check", &[("c", bytes)], &[]).stderr,
            &[name, "as UTF-8"],
        );
    }
}

#[test]
fn config_check_names_all_mistakes_at_once() {
    let settings = b"zoen = 'a'
        cache-size = 50G
        advertise = ['192.0.2.7'
        join = ['a b', 'fine',
            'c d']
        upstream-proxy = 'http://me:s3cret@proxy:port'
        open = true
        open = false
        join-file = 'members'
        cacert = 'missing'
        [get]
        timeout = 'soon'
        leech = true";
    let files = [("c", &settings[..]), ("members", b"fine\nhttp://no\n")];
    let variables = [("DFNODE_LISTEN", "here"), ("DFNODE_MAX_AGE", "old")];
    let done = config("check", &files, &variables);
    assert_eq!(done.code, Some(2));
    expect_all(
        &done.stderr,
        &[
            "13 errors",
            "DFNODE_LISTEN: ",
            "DFNODE_MAX_AGE: ",
            "line 1: unknown key `zoen`; did you mean `zone`?",
            "line 2: cache-size",
            "line 3: advertise",
            "`a b`",
            "`c d`",
            "line 6: upstream-proxy",
            "line 8: open: duplicate",
            "line 12: timeout",
            "line 13: unknown key `leech`; move it above [get]",
            "certificates missing",
            "members, line 2",
        ],
    );
}

#[test]
fn config_print_shows_the_proxies_in_effect() {
    let variables = [
        ("http_proxy", "me:s3cret@proxy.corp:3128"),
        ("HTTPS_PROXY", "http://127.0.0.1:65001"),
        ("all_proxy", "socks5://me:s3cret@proxy.corp"),
        ("NO_PROXY", "*.corp, 10.0.0.0/8,,<local>"),
    ];
    let printed = config("print", &[("c", b"")], &variables).stdout;
    expect_all(
        &printed,
        &[
            "# http: through http://***@proxy.corp:3128/ (http_proxy)",
            "# https: direct (HTTPS_PROXY names dfnode's own proxy)",
            "# direct: *.corp, 10.0.0.0/8 (NO_PROXY)",
            "# all_proxy is ignored",
            "# an entry of NO_PROXY is ignored: `<local>`",
        ],
    );
    let checked = config("check", &[("c", printed.as_bytes())], &variables);
    expect_all(
        &checked.expect_success("check").stderr,
        &["warning: all_proxy is ignored"],
    );
    let settings = b"upstream-proxy = 'http://me:s3cret@other'\nupstream-direct = ['a']";
    let printed = config("print", &[("c", settings)], &variables).stdout;
    expect_all(
        &printed,
        &["# https: through http://***@other/ (c)", "# direct: a (c)"],
    );
}
