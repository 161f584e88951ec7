//! Where credentials come from, and what else selects a store's content.

use dfnode_tests::cluster::{Cluster, Options, summary};
use dfnode_tests::files::noise;
use dfnode_tests::lab::Process;
use dfnode_tests::registries::Authority;
use dfnode_tests::stores::{ENDPOINT, KEY_ID, Kind, SECRET, Store};

/// Names the store `m` for MinIO's client.
pub(super) fn minio_client() -> String {
    format!("export MC_HOST_m=http://{KEY_ID}:{SECRET}@source.test:9000")
}

#[test]
fn a_role_that_expires_midway_is_renewed() {
    let Some((lab, _turn)) = super::lab(1) else {
        return;
    };
    let store = Store::start(&lab, Kind::StandIn("s3"));
    let (content, config) = (noise(1, 70_000_000), lab.dir().join("node.toml"));
    store.put(&[
        ("role/own", &content),
        ("role/nodes", &content[..40_000_000]),
    ]);
    let text = format!(
        "[source.role]\nurl = 's3://bucket/role/nodes'\nendpoint = '{ENDPOINT}'\nusers = ['root']\ninstance-metadata = true"
    );
    std::fs::write(&config, text).unwrap();
    let metadata = (
        "AWS_EC2_METADATA_SERVICE_ENDPOINT".to_owned(),
        ENDPOINT.to_owned(),
    );
    let options = Options {
        run: vec!["--config".to_owned(), config.display().to_string()],
        env: vec![metadata],
    };
    let cluster = Cluster::start_with(&lab, &options);
    let node = &cluster.nodes()[0];
    let without_key = format!(
        "unset AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY AWS_EC2_METADATA_DISABLED
        export AWS_EC2_METADATA_SERVICE_ENDPOINT={ENDPOINT}"
    );
    let seen = store.log().len();
    store.run(
        node,
        &format!("{without_key}; exits 3 dfnode get $URL/role/own"),
    );
    assert!(
        !store.log()[seen..].contains("/latest/"),
        "metadata was asked for unbidden"
    );

    for (name, flag, length) in [
        ("own", "--instance-metadata", 70_000_000),
        ("nodes", "", 40_000_000),
    ] {
        let seen = store.log().len();
        let script = format!("{without_key}; dfnode get $URL/role/{name} {flag}");
        let said = store.run(node, &script).stderr;
        assert!(!said.contains("starting over"), "{said}\n{}", node.log());
        assert!(std::fs::read(node.host().dir().join(name)).unwrap() == content[..length]);
        let log = store.log().split_off(seen);
        assert!(log.contains(" 400 "), "no token expired:\n{log}");
        let reads = log.lines().filter(|line| line.contains(" 206 ")).count();
        assert!(reads << 20 < length * 5 / 4, "{reads} reads of a MiB");
    }
}

#[test]
fn a_service_accounts_key_is_exchanged() {
    let Some((lab, _turn)) = super::lab(1) else {
        return;
    };
    let (store, cluster) = (
        Store::start(&lab, Kind::StandIn("gs")),
        Cluster::start(&lab),
    );
    store.put(&[("file", b"content")]);
    let script = format!(
        r#"unset GOOGLE_OAUTH_ACCESS_TOKEN
        key=$(openssl genpkey -quiet -algorithm RSA | sed 's/$/\\n/' | tr -d '\n')
        echo '{{"type": "service_account", "client_email": "a@b.test", "token_uri": "{ENDPOINT}/token",
            "private_key": "'"$key"'"}}' > key.json
        exits 3 dfnode get $URL/file
        GOOGLE_APPLICATION_CREDENTIALS=key.json dfnode get $URL/file; [ $(cat file) = content ]
        ln -s $(type -P dfnode) dfget; ./dfget $URL/file -O again --storage-credential-path key.json; cmp file again"#
    );
    store.run(&cluster.nodes()[0], &script);
}

#[test]
fn flags_profiles_versions_and_regions_select_objects() {
    let Some((lab, _turn)) = super::lab(1) else {
        return;
    };
    let (store, cluster) = (Store::start(&lab, Kind::Minio), Cluster::start(&lab));
    let (node, client) = (&cluster.nodes()[0], minio_client());
    store.put(&[]);
    let script = format!(
        r#"{client}; ln -s $(type -P dfnode) dfget
        mc version enable m/bucket; printf old | mc pipe m/bucket/file
        old=$(mc stat --json m/bucket/file | sed 's/.*"versionID":"\([^"]*\)".*/\1/')
        printf new | mc pipe m/bucket/file
        [ $(dfnode get $URL/file --revision $old -o -) = old ]; [ $(dfnode get $URL/file -o -) = new ]
        dfnode rm $URL/file

        unset AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY AWS_ENDPOINT_URL
        ./dfget $URL/file -O flags --storage-endpoint {ENDPOINT} --storage-region us-east-1 \
            --storage-access-key-id {KEY_ID} --storage-access-key-secret {SECRET}; [ $(cat flags) = new ]
        mkdir .aws; printf '[profile p]\nendpoint_url = {ENDPOINT}\ncredential_process = cat key.json' > .aws/config
        echo '{{"Version": 1, "AccessKeyId": "{KEY_ID}", "SecretAccessKey": "{SECRET}"}}' > key.json
        [ $(AWS_PROFILE=p dfnode get $URL/file -o -) = new ]

        exits 3 dfnode get $URL/file --endpoint {ENDPOINT} 2> said; grep 'found no credential' said
        mc anonymous set download m/bucket
        [ $(dfnode get $URL/file --endpoint {ENDPOINT} -o -) = new ]

        mc anonymous set none m/bucket; printf far | mc pipe m/bucket/far
        mc admin config set m site region=eu-west-3; mc admin service restart m --json
        until mc cat m/bucket/far; do sleep 0.2; done
        [ $(AWS_PROFILE=p dfnode get $URL/far --region us-west-2 -o -) = far ]"#
    );
    store.run(node, &script);
}

#[test]
fn a_profiles_role_and_certificates_serve_every_reader() {
    let Some((lab, _turn)) = super::lab(1) else {
        return;
    };
    let write = |name: &str, text: &str| {
        std::fs::write(lab.dir().join(name), text).unwrap();
        lab.dir().join(name).display().to_string()
    };
    let signer = Authority::create(&lab.dir().join("certificates"));
    let identity = signer.identify("store", &["source.test"], &[std::net::Ipv4Addr::LOCALHOST]);
    let bundle = lab.dir().join("bundle.pem");
    std::fs::write(&bundle, signer.pem()).unwrap();
    let store = Store::start_minio_with_tls(&lab, Kind::Minio, &identity, &bundle);
    store.put(&[("own", b"own"), ("job", b"job"), ("nodes/file", b"nodes")]);
    let profile = format!(
        "[default]\nendpoint_url = https://source.test:9000\nca_bundle = {}\nrole_arn = any\nsource_profile = default\n\
        aws_access_key_id = {KEY_ID}\naws_secret_access_key = {SECRET}",
        bundle.display()
    );
    let variable = format!("AWS_CONFIG_FILE={}", write("profile", &profile));
    let key = format!(
        "[source.own]\nurl = 's3://bucket/nodes'\nusers = ['root']\ncredentials = '{}'",
        write("node.env", &variable)
    );
    let options = Options {
        run: vec!["--config".to_owned(), write("node.toml", &key)],
        env: Vec::new(),
    };
    let cluster = Cluster::start_with(&lab, &options);
    let script = format!(
        "unset AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY AWS_ENDPOINT_URL
        dfnode get $URL/nodes/ -o all; [ $(cat all/file) = nodes ]
        export {variable}
        [ $(dfnode get $URL/own -o -) = own ]
        dfnode preheat $URL/job --wait; dfnode get $URL/job --json > said; grep '\"from_source\":0' said"
    );
    store.run(&cluster.nodes()[0], &script);
}

#[test]
fn a_replaced_object_stays_one_copy_for_different_keys() {
    let Some((lab, _turn)) = super::lab(2) else {
        return;
    };
    let (store, cluster) = (Store::start(&lab, Kind::Minio), Cluster::start(&lab));
    let [first, second] = cluster.nodes() else {
        unreachable!("two hosts")
    };
    store.put(&[("file", &noise(1, 1_000_000))]);
    let users = "for user in one two; do
        mc admin user add m $user $user-secret; mc admin policy attach m readonly --user $user; done";
    store.run(
        first,
        &format!("{}; dfnode get $URL/file; {users}", minio_client()),
    );
    let newer = noise(2, 1_000_000);
    store.put(&[("file", &newer)]);
    let from_source = [(first, "one"), (second, "two")].map(|(node, user)| {
        let script = format!("AWS_ACCESS_KEY_ID={user} AWS_SECRET_ACCESS_KEY={user}-secret dfnode get $URL/file --json");
        let done = store.run(node, &script);
        assert!(std::fs::read(node.host().dir().join("file")).unwrap() == newer);
        summary(&done)["from_source"].as_u64().unwrap()
    });
    assert_eq!(from_source, [1_000_000, 0]);
}

#[test]
fn a_paced_store_is_read_over_many_connections() {
    let Some((lab, _turn)) = super::lab(1) else {
        return;
    };
    let (store, cluster) = (Store::start(&lab, Kind::PacedS3), Cluster::start(&lab));
    let (node, content) = (&cluster.nodes()[0], noise(1, 60_000_001));
    store.put(&[("file", &content)]);
    // A debug build on a busy machine must be faster than one connection, or further ones rightly do not pay.
    store.run(node, &format!("curl -fsS -X PUT {ENDPOINT}/rate/5000000"));
    for flag in ["", "--source-only"] {
        let seen = store.log().len();
        store.run(node, &format!("dfnode get $URL/file {flag}"));
        assert!(std::fs::read(node.host().dir().join("file")).unwrap() == content);
        let log = store.log().split_off(seen);
        let lengths: Vec<usize> = log
            .lines()
            .map(|line| line.rsplit(' ').next().unwrap().parse().unwrap())
            .collect();
        assert!(
            lengths.len() > 6 && lengths.iter().sum::<usize>() == content.len(),
            "{log}"
        );
    }
}

#[test]
fn a_client_certificate_opens_only_to_its_holder() {
    let Some((lab, _turn)) = super::lab(1) else {
        return;
    };
    let (store, cluster) = (Store::start(&lab, Kind::Nas), Cluster::start(&lab));
    let (node, folder) = (&cluster.nodes()[0], store.path(""));
    store.put(&[("file", b"content")]);
    let script = format!(
        "cd {}; make() {{ openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout ../$1.key \
             -out ../$1.pem -subj /CN=$1 -addext subjectAltName=DNS:$1; }}
        make source.test; make me; make stranger; cp ../*.pem ../*.key ~",
        folder.display()
    );
    store.run(node, &script);
    let mut server = lab
        .source()
        .command(dfnode_tests::stores::tool("conda/bin/rclone"));
    server.args([
        "serve",
        "webdav",
        ".",
        "--addr",
        ":443",
        "--config",
        "/dev/null",
        "--client-ca",
        "../me.pem",
    ]);
    server.args([
        "--cert",
        "../source.test.pem",
        "--key",
        "../source.test.key",
    ]);
    let server = Process::start(server.current_dir(folder), &lab.dir().join("server.log"));
    dfnode_tests::wait::wait_until("the server's start", || server.log().contains("started"));
    let script = "get() { dfnode get --cacert source.test.pem --timeout 3s \"$@\"; }
        get https://source.test/file --cert me.pem --key me.key; [ $(cat file) = content ]
        cat me.key me.pem > both; get -r https://source.test/ --cert both -o all; cmp file all/file
        if get https://source.test/file -o stolen; then exit 1; fi
        if get https://source.test/file -o stolen --cert stranger.pem --key stranger.key; then exit 1; fi
        exits 8 get https://source.test/file -o stolen --cert me.pem --key stranger.key; [ ! -e stolen ]";
    store.run(node, script);
}
