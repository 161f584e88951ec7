//! A folder of small objects is the same content for `get`, a pin, a preheat and boto3.

use dfnode_tests::checks::as_float;
use dfnode_tests::cluster::{Cluster, Node};
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::stores::{KEY_ID, Kind, SECRET};
use dfnode_tests::tools::{S3, Site, expect_success, home, shell};
use serde_json::Value;

use super::{Digests, digests};

/// Just enough for packs.
const FILES: usize = 210;
const BYTES: usize = 40_000;
/// What listings, headers and the authorization of each object may cost, as a share of one copy.
const MAX_OVERHEAD: f64 = 0.2;
/// The daemons have a key only for the first.
const PRIVATE: &str = "bucket";
const PUBLIC: &str = "open";
const WAYS: [Way; 4] = [Way::Get, Way::Pin, Way::Preheat, Way::Boto3];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    Get,
    Pin,
    Preheat,
    Boto3,
    UnsignedBoto3,
}

struct Folder {
    bucket: &'static str,
    name: String,
    files: Digests,
}

impl Folder {
    fn url(&self) -> String {
        format!("s3://{}/{}/", self.bucket, self.name)
    }

    /// Brings it to the node's host, and checks any output. Returns the copies that the source has sent for that.
    fn bring(&self, site: &Site, node: &Node<'_>, way: Way) -> f64 {
        let (url, Self { bucket, name, .. }) = (self.url(), self);
        let job = |word| format!("dfnode {word} {url} --hosts {} --wait", node.host().name());
        let boto3 = |more| {
            let code = include_str!("read_folder.py");
            format!(
                "dfnode exec -- $TOOLS/boto3/bin/python - {bucket} {name} {FILES} {more} <<'END'\n{code}END"
            )
        };
        let command = match way {
            Way::Get => format!("dfnode get {url} -o out"),
            // What is read with credentials counts as private, and does not outlast an outage.
            Way::Pin if *bucket == PUBLIC => job("pin --anonymous"),
            Way::Pin => job("pin"),
            Way::Preheat => job("preheat"),
            Way::Boto3 => boto3(""),
            Way::UnsignedBoto3 => boto3("unsigned"),
        };
        let before = site.lab().source().counters();
        run(node, &format!("rm -rf out; mkdir out; {command}"));
        let sent = site.lab().source().counters().since(before).sent_bytes;
        if !matches!(way, Way::Pin | Way::Preheat) {
            let found = digests(&home(node, "user").join("out"));
            assert_eq!(found, self.files, "{way:?}");
        }
        as_float(sent) / as_float((FILES * BYTES) as u64)
    }

    /// Removes it from a host that has nothing else, and checks that all commands count its files alike.
    fn remove(&self, node: &Node<'_>, way: Way) {
        let url = self.url();
        let json = |words: &str| -> Value {
            serde_json::from_str(&run(node, &format!("dfnode {words} --json"))).unwrap()
        };
        // boto3 has not listed the folder, so nobody knows that these are all its files.
        let files = (0..FILES).step_by(FILES - 1).map(|it| format!("{url}{it}"));
        let is_listed = !matches!(way, Way::Boto3 | Way::UnsignedBoto3);
        for name in files.chain(is_listed.then(|| url.clone())) {
            run(node, &format!("dfnode has {name}"));
        }
        let listed = json("ls");
        assert_eq!(listed["content"][0]["files"], FILES, "{way:?}: {listed}");
        assert_eq!(json("status")["files"], FILES, "{way:?}");
        if way == Way::Pin {
            let jobs = json("jobs");
            let pins = jobs.as_array().unwrap().iter();
            let mut pins = pins.filter(|it| it["pin"] == true);
            let own = pins.find(|it| it.to_string().contains(node.host().name()));
            let own = own.unwrap_or_else(|| panic!("{jobs:#}"));
            run(node, &format!("dfnode unpin {}", own["id"]));
        }
        let said = run(node, &format!("dfnode rm {url}"));
        assert!(said.contains(&format!("{FILES} files")), "{way:?}: {said}");
        assert_eq!(json("status")["files"], 0, "{way:?}");
    }
}

/// Runs a script with a user's key, and returns its output.
fn run(node: &Node<'_>, script: &str) -> String {
    let script = format!(
        "export AWS_ENDPOINT_URL={S3} AWS_ACCESS_KEY_ID={KEY_ID} AWS_SECRET_ACCESS_KEY={SECRET} AWS_REGION=us-east-1
        export MC_HOST_m=https://{KEY_ID}:{SECRET}@source.test:9000\n{script}"
    );
    let done = shell(node, "user", &script).run();
    expect_success(node, &done);
    done.stdout
}

fn costs_one_copy_in_every_way(bucket: &'static str, first_way: Way) {
    let Some((site, _turn)) = super::site(2, &[]) else {
        return;
    };
    let store = site.minio(Kind::Minio);
    let contents: Vec<_> = (0..FILES as u64).map(|it| noise(it, BYTES)).collect();
    let keys: Vec<_> = (0..FILES).map(|it| format!("set/{it}")).collect();
    let objects = keys.iter().zip(&contents);
    store.put(&objects.map(|(key, it)| (&**key, &**it)).collect::<Vec<_>>());
    let files = contents.iter().enumerate();
    let folder = Folder {
        bucket,
        name: "set".to_owned(),
        files: files.map(|(at, it)| (at.to_string(), sha256(it))).collect(),
    };
    let key = site.node_key(&format!("s3://{PRIVATE}"), S3);
    let mut cluster = Cluster::prepare(site.lab(), &super::options(&format!("--store {S3}"), key));
    for (index, host) in site.lab().hosts().iter().enumerate() {
        let node = cluster.node_mut(index);
        node.set_env("DFNODE_HOST_NAME", host.name());
    }
    cluster.start_all();
    let [first, second] = cluster.nodes() else {
        unreachable!()
    };
    let mut ways = WAYS.to_vec();
    if bucket == PUBLIC {
        ways.push(Way::UnsignedBoto3);
        let publish = format!(
            "mc mb m/{PUBLIC}; mc mirror m/{PRIVATE} m/{PUBLIC}; mc anonymous set download m/{PUBLIC}"
        );
        run(first, &publish);
    }

    let copies = folder.bring(&site, first, first_way);
    eprintln!("{bucket} by {first_way:?}: {copies:.3} copies");
    assert!((1.0..1.0 + MAX_OVERHEAD).contains(&copies), "{copies}");
    for way in ways.iter().copied() {
        let copies = folder.bring(&site, second, way);
        eprintln!("{bucket} by {first_way:?}, then by {way:?}: {copies:.3} copies");
        assert!(copies < MAX_OVERHEAD, "{way:?}: {copies}");
        folder.remove(second, way);
    }
    if (bucket, first_way) == (PUBLIC, Way::Pin) {
        drop(store);
        for way in [Way::Get, Way::Boto3, Way::UnsignedBoto3] {
            folder.bring(&site, second, way);
            folder.remove(second, way);
        }
    }
    folder.remove(first, first_way);
}

macro_rules! table {
    ($($name:ident: $bucket:expr, $way:expr;)*) => {
        $(#[test]
        fn $name() {
            costs_one_copy_in_every_way($bucket, $way);
        })*
    };
}

table! {
    public_by_get: PUBLIC, Way::Get;
    public_by_pin: PUBLIC, Way::Pin;
    public_by_preheat: PUBLIC, Way::Preheat;
    public_by_boto3: PUBLIC, Way::Boto3;
    private_by_get: PRIVATE, Way::Get;
    private_by_pin: PRIVATE, Way::Pin;
    private_by_preheat: PRIVATE, Way::Preheat;
    private_by_boto3: PRIVATE, Way::Boto3;
}
