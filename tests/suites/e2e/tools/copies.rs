//! Each tool runs on three hosts at once under `dfnode exec`. It gets the files that it gets without dfnode, and the
//! source sends one copy.

use std::fs;
use std::time::Duration;

use dfnode_testkit::skip::{skip, skip_unless_ci};
use dfnode_tests::checks::as_float;
use dfnode_tests::cluster::{Cluster, Node};
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::lab::{Job, Shape, run_all, take_turn};
use dfnode_tests::sizes::full;
use dfnode_tests::stores::{self, KEY_ID, Kind, SECRET, Store};
use dfnode_tests::tools::{HUB, PACKAGES, S3, Site, exec, expect_success, home, shell};

use self::Form::{Long, Short};
use self::Source::{
    Bucket, BucketWithNodeKey, HuggingFace, ModelScope, OwnModelScope, OwnPackages, Packages,
    Registry, TableInBucket, TableOnHub,
};
use super::{Digests, digests, options};

const HOSTS: usize = 3;
/// On unshaped links the source sends megabytes before a node can end a range that another host has taken over.
const LINKS: Shape = Shape::Mbit(200);
/// The promise is 1.02. The margin is for one range that is ended late. Each test prints its figure.
const MAX_COPIES: f64 = 1.05;
const MIB: usize = 1 << 20;

macro_rules! tools {
    ($($name:ident: $form:expr, $source:expr, $script:expr;)*) => {
        $(#[test]
        fn $name() {
            if $form.is_selected() {
                costs_one_copy(stringify!($name), $source, &$script);
            }
        })*
    };
}

// Each script leaves its files in `out`.
tools! {
    hf_download: Long, HuggingFace, "hf download owner/xet --local-dir out";
    huggingface_hub: Long, HuggingFace,
        r#"cp -rL "$(python -c 'import huggingface_hub as hub; print(hub.snapshot_download("owner/xet"))')"/* out"#;
    huggingface_hub_with_a_token: Long, HuggingFace, format!(r#"export HF_TOKEN={SECRET}
        cp -L "$(python -c 'import huggingface_hub as hub; print(hub.hf_hub_download("owner/gated-xet", "payload"))')" out"#);
    modelscope: Long, ModelScope, modelscope_download("owner/public", "");
    modelscope_with_a_token: Long, OwnModelScope,
        modelscope_download("owner/gated", &format!("MODELSCOPE_API_TOKEN={SECRET}"));
    modelscope_by_proxy: Long, OwnModelScope,
        modelscope_download("owner/public", &format!("MODELSCOPE_ENDPOINT={HUB}"));

    boto3: Short, BucketWithNodeKey,
        r#"$TOOLS/boto3/bin/python -c 'import boto3; boto3.client("s3").download_file("bucket", "payload", "out/payload")'"#;
    aws_cli: Long, BucketWithNodeKey, AWS_CLI;
    aws_cli_with_crt: Long, BucketWithNodeKey, format!("aws configure set s3.preferred_transfer_client crt; {AWS_CLI}");
    s5cmd: Long, BucketWithNodeKey, "s5cmd --endpoint-url $AWS_ENDPOINT_URL cp 's3://bucket/*' out/";
    rclone: Long, Bucket, RCLONE;
    rclone_with_ranges: Long, BucketWithNodeKey, format!("{RCLONE} --multi-thread-cutoff 64M");
    s3fs: Long, BucketWithNodeKey,
        r#"$TOOLS/s3fs/bin/python -c 'import s3fs; s3fs.S3FileSystem().get("bucket/payload", "out/payload")'"#;
    runai_streamer: Long, BucketWithNodeKey, format!("export RUNAI_STREAMER_S3_USE_VIRTUAL_ADDRESSING=0
        $TOOLS/runai/bin/python - s3://bucket/payload {} > out/payload <<'END'\n{}END",
        BucketWithNodeKey.payload_bytes(), include_str!("stream.py"));

    ollama: Long, Registry, r#"OLLAMA_MODELS=$PWD/out ollama serve > serve.log 2>&1 &
        trap "kill $!" EXIT
        until ollama list > /dev/null 2>&1; do kill -0 $!; sleep 0.1; done
        ollama pull packages.test/library/sample 2> pull.log || { tail -n 5 pull.log serve.log; exit 1; }"#;
    git_lfs: Long, OwnPackages("git-lfs"), format!("git lfs install --skip-repo; git clone -q {PACKAGES}/sample.git out");

    apt: Long, Packages("deb"), apt_install("http://packages.test");
    apt_with_tls: Long, OwnPackages("deb"), apt_install(PACKAGES);
    pip: Short, Packages("wheel"), format!("$TOOLS/boto3/bin/pip install -q -i {PACKAGES}/simple --target out sample");
    uv: Long, OwnPackages("wheel"),
        format!("uv pip install --quiet --default-index {PACKAGES}/simple --target site sample; mv site/sample out");
    npm: Long, Packages("npm"), "npm install --no-audit --no-fund --prefix out sample";
    micromamba: Long, Packages("conda"),
        "micromamba create -y --no-rc -r $PWD/root -p $PWD/env --override-channels -c samples sample; mv env/sample out";
    conda: Long, Packages("conda"), "export CONDA_PKGS_DIRS=$PWD/packages
        $TOOLS/managers/bin/conda create -qy -p $PWD/env --override-channels -c samples sample; mv env/sample out";
    cargo: Long, Packages("crate"), format!(r#"PATH=$(dirname '{}'):$PATH; cargo new -q --vcs none app; cd app
        echo 'sample = {{ version = "1", registry = "own" }}' >> Cargo.toml
        CARGO_REGISTRIES_OWN_INDEX=sparse+{PACKAGES}/index/ cargo fetch; cp ~/.cargo/registry/src/*/*/payload ~/out"#, env!("CARGO"));
    go: Long, Packages("module"),
        "GOSUMDB=off go mod download packages.test/sample@v1.0.0; cp go/pkg/mod/packages.test/*/payload out";
    maven: Long, Packages("jar"), include_str!("maven.sh");
    dnf: Long, OwnPackages("rpm"), format!("dnf -qy --installroot $PWD/root --releasever 1 --nogpgcheck \
        --repofrompath own,{PACKAGES}/rpm --setopt sslcacert=$SSL_CERT_FILE install sample; cp root/payload out");

    transformers: Long, HuggingFace, data_tool("transformers");
    datasets: Long, TableOnHub, data_tool("datasets");
    pandas: Long, TableInBucket, data_tool("pandas");
    duckdb: Long, TableInBucket, duckdb_copy("s3://bucket/table.parquet");
    duckdb_from_a_hub: Long, TableOnHub, duckdb_copy("hf://datasets/owner/xet/table.parquet");
}

const DATA_TOOLS: &str = include_str!("data_tools.py");

fn data_tool(name: &str) -> String {
    format!("$TOOLS/data/bin/python - {name} out/payload <<'END'\n{DATA_TOOLS}END")
}

/// conda-forge builds the extension for HTTP itself, so that has no signature.
fn duckdb_copy(url: &str) -> String {
    format!(
        r#"$TOOLS/managers/bin/duckdb -unsigned -c "LOAD httpfs; SET ca_cert_file = getenv('SSL_CERT_FILE');
        SET s3_endpoint = 'source.test:9000'; SET s3_url_style = 'path'; COPY (FROM '{url}') TO 'out/payload' (FORMAT blob)""#
    )
}

/// A Parquet file whose rows are the parts of `payload`.
fn table_of(site: &Site, payload: &[u8]) -> Vec<u8> {
    let file = site.lab().dir().join("table");
    fs::write(&file, payload).unwrap();
    let mut python = site.lab().source().command(stores::tool("data/bin/python"));
    python.args(["-c", DATA_TOOLS, "to_table"]).arg(&file);
    Job::new(python).run().expect_success("data_tools.py");
    fs::read(file).unwrap()
}

const AWS_CLI: &str = "aws s3 cp --quiet --recursive s3://bucket out";
const RCLONE: &str =
    "rclone copy :s3:bucket out --s3-provider Minio --s3-env-auth --s3-endpoint $AWS_ENDPOINT_URL";

fn modelscope_download(repository: &str, variables: &str) -> String {
    format!("{variables} $TOOLS/modelscope/bin/modelscope download {repository} --local-dir out")
}

/// Installs the package into the host's private root, whose own sources and settings are hidden.
fn apt_install(origin: &str) -> String {
    format!(
        "for folder in /etc/apt /var/lib/apt /var/cache/apt /var/lib/dpkg; do mount -t tmpfs -o mode=755 tmpfs $folder; done
        mkdir -p /etc/apt/{{apt.conf,preferences}}.d /var/lib/apt/lists /var/lib/dpkg/{{info,updates}}; touch /var/lib/dpkg/status
        echo 'deb [trusted=yes arch=all] {origin}/debian stable main' > /etc/apt/sources.list
        apt-get update -q --error-on=any; apt-get install -qy sample; cp /opt/sample/payload out"
    )
}

/// When a row runs.
#[derive(Clone, Copy)]
enum Form {
    Short,
    /// Only with `DFNODE_FULL=1`, which also installs its tool.
    Long,
}

impl Form {
    /// Reports the test as skipped if it is not.
    fn is_selected(self) -> bool {
        let folders = ["clients", "modelscope", "s3fs", "runai", "data", "managers"];
        let is_installed = |folder| stores::tool(&format!("{folder}.done")).exists();
        match self {
            Short => return true,
            Long if !full() => skip("needs DFNODE_FULL=1"),
            Long if folders.into_iter().all(is_installed) => return true,
            Long => skip_unless_ci("needs the clients that DFNODE_FULL=1 .ci/store-tools installs"),
        }
        false
    }
}

/// Where a tool downloads from.
#[derive(Clone, Copy)]
enum Source {
    HuggingFace,
    ModelScope,
    /// A hub of ModelScope's kind, under another name.
    OwnModelScope,
    /// MinIO, for which the nodes have no key.
    Bucket,
    /// MinIO, for which the nodes have a key.
    BucketWithNodeKey,
    /// The same with a Parquet file.
    TableInBucket,
    TableOnHub,
    /// The public server of this format of `publish.py`.
    Packages(&'static str),
    /// Such a server under another name.
    OwnPackages(&'static str),
    /// A registry of models.
    Registry,
}

impl Source {
    /// The programs that its clients need, apart from those of `.ci/store-tools`.
    fn programs(self) -> &'static [&'static str] {
        let (Packages(format) | OwnPackages(format)) = self else {
            return &[];
        };
        match format {
            "deb" => &["apt-get", "dpkg-deb"],
            "git-lfs" => &["git"],
            "npm" => &["npm"],
            "module" => &["go"],
            "jar" => &["mvn", "keytool"],
            "rpm" => &["dnf", "rpmbuild", "createrepo_c"],
            _ => &[],
        }
    }

    fn payload_bytes(self) -> usize {
        match self {
            Packages(_) | OwnPackages(_) => 20 * MIB,
            TableInBucket | TableOnHub => 60 * MIB,
            // ollama reads a blob of this length in three ranges.
            Registry => 250 * MIB,
            HuggingFace | ModelScope | OwnModelScope | Bucket | BucketWithNodeKey => 100 * MIB,
        }
    }

    fn serve<'lab>(self, site: &'lab Site, payload: &[u8]) -> Option<Store<'lab>> {
        let filled = |store: Store<'lab>| {
            if matches!(self, TableInBucket | TableOnHub) {
                store.put(&[("table.parquet", &table_of(site, payload)[..])]);
            } else {
                store.put(&[("payload", payload), ("config.json", b"{}")]);
            }
            Some(store)
        };
        let published = |format, origin| {
            site.publish(format, origin, payload);
            None
        };
        match self {
            HuggingFace | TableOnHub => filled(Store::start(site.lab(), Kind::StandIn("hf"))),
            ModelScope | OwnModelScope => {
                filled(Store::start(site.lab(), Kind::StandIn("modelscope")))
            }
            Bucket | BucketWithNodeKey | TableInBucket => filled(site.minio(Kind::Minio)),
            Packages(format) => published(format, None),
            OwnPackages(format) => published(format, Some(PACKAGES)),
            Registry => published("ollama", Some(PACKAGES)),
        }
    }

    /// Prepares nodes with all that the operator has to tell them.
    fn cluster(self, site: &Site) -> Cluster<'_> {
        let flags = match self {
            HuggingFace | ModelScope | TableOnHub => String::new(),
            OwnModelScope => format!("--modelscope-upstream {HUB}"),
            Bucket | BucketWithNodeKey | TableInBucket => format!("--store {S3}"),
            Packages(_) => "--packages".into(),
            OwnPackages(_) => "--packages --registry packages.test --registry cdn.test".into(),
            Registry => "--registry packages.test".into(),
        };
        let key = matches!(self, BucketWithNodeKey | TableInBucket)
            .then(|| site.node_key("s3://bucket", S3));
        Cluster::prepare(site.lab(), &options(&flags, key.unwrap_or_default()))
    }
}

fn costs_one_copy(tool: &str, source: Source, script: &str) {
    // Starved nodes read more from the source.
    let Some((site, _turn)) = super::site_with(take_turn, HOSTS + 1, LINKS, source.programs())
    else {
        return;
    };
    let payload = noise(1, source.payload_bytes());
    let (_store, nginx) = (source.serve(&site, &payload), site.nginx());
    let mut cluster = source.cluster(&site);
    for index in 0..HOSTS {
        cluster.node_mut(index).start();
    }
    let (nodes, outsider) = (&cluster.nodes()[..HOSTS], &cluster.nodes()[HOSTS]);
    let script = format!(
        "export AWS_ENDPOINT_URL={S3} AWS_ACCESS_KEY_ID={KEY_ID} AWS_SECRET_ACCESS_KEY={SECRET} AWS_REGION=us-east-1
        mkdir out\n{script}"
    );
    let expected = files_without_dfnode(&site, outsider, &script);
    let digest = sha256(&payload);
    assert!(expected.values().any(|it| *it == digest), "{expected:?}");

    cluster.wait_for_members(HOSTS, Duration::from_mins(1));
    let (before, seen) = (site.lab().source().counters(), nginx.log().len());
    let jobs = nodes.iter().map(|node| exec(node, "user", &script));
    let mut said = String::new();
    for (node, done) in nodes.iter().zip(run_all(jobs.collect())) {
        expect_success(node, &done);
        assert_eq!(digests(&home(node, "user").join("out")), expected);
        said += &done.stderr;
    }
    let sent = as_float(site.lab().source().counters().since(before).sent_bytes);
    let length = as_float(payload.len() as u64);
    eprintln!("{tool}: {:.4} copies\n{said}", sent / length);
    let limit = MAX_COPIES * length;
    let log = &nginx.log()[seen..];
    assert!(
        (length..=limit).contains(&sent),
        "{sent} bytes for {length}\n{said}\n{log}"
    );
    assert_eq!(said.matches("from peers").count(), HOSTS, "{said}");
    assert!(
        !matches!(source, OwnModelScope) || !log.contains("modelscope.cn"),
        "{log}"
    );
}

/// Runs `script` on a host whose node does not run.
fn files_without_dfnode(site: &Site, outsider: &Node<'_>, script: &str) -> Digests {
    // The tools that bring their own roots lack the lab's authority, and the stand-in does not serve Xet.
    let script = format!(
        "export {{SSL_CERT_FILE,{{AWS,REQUESTS}}_CA_BUNDLE,PIP_CERT,NODE_EXTRA_CA_CERTS,MAMBA_SSL_VERIFY,CARGO_HTTP_CAINFO}}={}
        export HF_HUB_DISABLE_XET=1\n{script}",
        site.authority().display()
    );
    expect_success(outsider, &shell(outsider, "user", &script).run());
    digests(&home(outsider, "user").join("out"))
}
