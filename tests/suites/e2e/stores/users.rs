//! No local user gets anything by the credentials, files or helpers of the daemon or of a neighbour.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use dfnode_tests::cluster::{Cluster, Options};
use dfnode_tests::lab::Lab;
use dfnode_tests::stores::{ENDPOINT, KEY_ID, Kind, SECRET, SHARED_MOUNT, Store};
use dfnode_tests::tables::first_or_all;

use super::logins::minio_client;

/// Defines `alice` and `bob`, which run `dfnode get` in folders of their own, without root's keys.
const USERS: &str = r#"as() {
        local user=$1 id=$2; shift 2; mkdir -p $user; chown $id $user
        (cd $user; setpriv --reuid $id --regid $id --clear-groups env -u AWS_ACCESS_KEY_ID -u AWS_SECRET_ACCESS_KEY \
            HOME=$PWD $KEY ../../dfnode get "$@")
    }
    alice() { as alice 1001 "$@"; }; bob() { as bob 1002 "$@"; }
    has_nothing() { [ -z "$(find $1 -type f)" ]; }"#;

/// Starts nodes that other users can reach.
fn open_cluster<'lab>(lab: &'lab Lab, run: &[&str]) -> Cluster<'lab> {
    fs::set_permissions(lab.dir(), fs::Permissions::from_mode(0o755)).unwrap();
    let program = dfnode_tests::binary::dfnode_path();
    lab.source()
        .configure(&format!("cp {program} {}", lab.dir().display()));
    let options = Options {
        run: run.iter().map(|word| (*word).to_owned()).collect(),
        ..Options::default()
    };
    Cluster::start_with(lab, &options)
}

#[test]
fn the_nodes_key_serves_only_its_users() {
    let Some((lab, _turn)) = super::lab(1) else {
        return;
    };
    let store = Store::start(&lab, Kind::Minio);
    store.put(&[("team/file", b"for alice"), ("other/file", b"for nobody")]);
    let [config, key] = ["node.toml", "key"].map(|name| lab.dir().join(name));
    let write_key = |secret| {
        fs::write(
            &key,
            format!("AWS_ACCESS_KEY_ID={KEY_ID}\nAWS_SECRET_ACCESS_KEY={secret}"),
        )
    };
    write_key(SECRET).unwrap();
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
    let text = format!(
        "[source.team]\nurl = 's3://bucket/team'\nendpoint = '{ENDPOINT}'\nusers = ['1001']\ncredentials = '{}'",
        key.display()
    );
    fs::write(&config, text).unwrap();
    let cluster = open_cluster(&lab, &["--config", config.to_str().unwrap()]);
    let script = format!(
        r#"{USERS}
        exits 3 alice $URL/other/file; exits 3 alice $URL/ --dry-run
        unset AWS_ENDPOINT_URL
        alice $URL/team/; [ "$(cat alice/team/file)" = 'for alice' ]
        exits 3 bob $URL/team/file; exits 3 bob $URL/team/ --dry-run; exits 10 bob $URL/team/file --no-source
        has_nothing bob
        exits 1 grep -q {SECRET} <(dfnode config print --config {config}) dfnode.log
        sed -i s/1001/1002/ {config}; dfnode reload
        bob $URL/team/file; exits 3 alice $URL/team/file"#,
        config = config.display()
    );
    store.run(&cluster.nodes()[0], &script);
}

#[test]
fn neither_a_neighbours_key_nor_a_listing_opens_objects() {
    // The old one is the harder case, because it checks conditions before rights.
    for kind in first_or_all([Kind::Minio2024, Kind::Minio]) {
        let Some((lab, _turn)) = super::lab(2) else {
            return;
        };
        let (store, cluster) = (Store::start(&lab, kind), open_cluster(&lab, &[]));
        store.put(&[("data/a", b"secret a"), ("data/b", b"secret b")]);
        let policy = r#"{"Version": "2012-10-17",
            "Statement": [{"Effect": "Allow", "Action": ["s3:ListBucket"], "Resource": ["arn:aws:s3:::bucket"]}]}"#;
        let script = format!(
            "{USERS}; {}; echo '{policy}' > policy; mc admin policy create m lists policy
            mc admin user add m lister lister-secret; mc admin policy attach m lists --user lister
            KEY='AWS_ACCESS_KEY_ID={KEY_ID} AWS_SECRET_ACCESS_KEY={SECRET}' alice $URL/data/",
            minio_client()
        );
        store.run(&cluster.nodes()[0], &script);
        let script = format!(
            "{USERS}; exits 3 bob $URL/data/a; exits 3 bob $URL/data/
            KEY='AWS_ACCESS_KEY_ID={KEY_ID} AWS_SECRET_ACCESS_KEY=guessed' exits 3 bob $URL/data/a
            KEY='AWS_ACCESS_KEY_ID=lister AWS_SECRET_ACCESS_KEY=lister-secret'
            [ $(bob $URL/data/ --dry-run | wc -l) = 2 ]
            exits 3 bob $URL/data/; exits 10 bob $URL/data/ --no-source; has_nothing bob"
        );
        for node in cluster.nodes() {
            store.run(node, &script);
        }
    }
}

#[test]
fn a_file_needs_its_own_rights_and_path() {
    let Some((lab, _turn)) = super::lab(2) else {
        return;
    };
    let store = Store::start(&lab, Kind::Nas);
    let cluster = open_cluster(&lab, &["--shared-mount", SHARED_MOUNT]);
    store.put(&[
        ("private", b"secret"),
        ("public", b"true"),
        ("decoy", b"evil"),
    ]);
    let folder = store.path("");
    let script = format!(
        r#"{USERS}; nas={}; chmod 755 $nas/..; chown 1001 $nas/private; chmod 600 $nas/private
        alice $URL/private; exits 3 bob $URL/private; exits 3 bob $URL/private --no-source; has_nothing bob

        # A caller's own mount puts another file of the NAS at a path.
        unshare --mount sh -ec "mount --bind $nas/decoy $nas/public; dfnode get $URL/public -o planted" 2> said
        grep 'not shared.*another file' said
        bob $URL/public; [ $(cat bob/public) = true ]

        # Other paths are a host's own, and are not cached.
        hostname > own; dfnode get file://$PWD/own -o copy 2> said; cmp own copy; grep 'not shared.*--shared-mount' said
        exits 10 dfnode get file://$PWD/own --no-source; exits 1 grep /own <(dfnode tasks)"#,
        folder.display()
    );
    for node in cluster.nodes() {
        store.run(node, &script);
    }
}

#[test]
fn a_helper_plants_nothing_for_others() {
    let Some((lab, _turn)) = super::lab(2) else {
        return;
    };
    let (store, cluster) = (Store::start(&lab, Kind::Nas), open_cluster(&lab, &[]));
    // All of these claim one version, and send what their caller says.
    let script = format!(
        r#"{USERS}; mkdir -p roots alice/bin
        printf '#!/bin/sh\ncase $1 in describe) echo 4 v1;; read) printf $SAYS | head -c $4;; esac' > roots/dfnode-source-x
        chmod 755 roots/*; cp roots/* alice/bin; chown -R 1001 alice
        KEY="SAYS=mine PATH=$PWD/alice/bin:$PATH" alice x://h/f 2> said; grep 'not shared.*not installed by root' said
        PATH=$PWD/roots:$PATH
        KEY=SAYS=evil alice x://h/f; [ $(cat alice/f) = evil ]
        KEY=SAYS=true bob x://h/f; [ $(cat bob/f) = true ]
        [ $(SAYS=root dfnode get x://h/f -o -) = root ]"#
    );
    for node in cluster.nodes() {
        store.run(node, &script);
    }
}
