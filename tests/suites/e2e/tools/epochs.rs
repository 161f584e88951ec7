//! The manual's recipes for a data set that is larger than one host's cache.

use std::time::Duration;

use dfnode_tests::checks::as_float;
use dfnode_tests::cluster::Cluster;
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::lab::{Shape, run_all, take_turn};
use dfnode_tests::sizes::{full, skips_long_form};
use dfnode_tests::stores::{KEY_ID, Kind, SECRET};
use dfnode_tests::tools::{S3, expect_success, shell};

const HOSTS: usize = 4;
/// They fill 70 % of all caches.
const SHARDS: usize = 56;
const SHARDS_PER_CACHE: usize = 20;
const EPOCHS: usize = 6;
const MAX_COPIES: f64 = 1.2;

/// The recipe's block of code in this language.
fn recipe(language: &str) -> &'static str {
    let guide = include_str!("../../../../docs/guides/tools.md");
    let (_, section) = guide.split_once("### Train on a data set").unwrap();
    let (_, block) = section.split_once(&format!("```{language}\n")).unwrap();
    block.split_once("```").unwrap().0
}

/// `epoch` is a script that prints the SHA-256 of each of the shards in `$SHARDS`.
fn costs_about_one_copy(name: &str, programs: &[&str], epoch: &str) {
    // Starved nodes read more from the source.
    let Some((site, _turn)) = super::site_with(take_turn, HOSTS, Shape::Unshaped, programs) else {
        return;
    };
    let length = if full() { 6_000_000 } else { 2_000_000 };
    let store = site.minio(Kind::Minio);
    let mut shards = Vec::new();
    for number in 0..SHARDS {
        let (key, content) = (format!("set/{number}.tar"), noise(number as u64, length));
        shards.push((key, sha256(&content), content));
    }
    let objects = shards.iter().map(|(key, _, content)| (&**key, &**content));
    store.put(&objects.collect::<Vec<_>>());
    let flags = format!("--store {S3} --cache-size {}", SHARDS_PER_CACHE * length);
    let options = super::options(&flags, site.node_key("s3://bucket", S3));
    let mut cluster = Cluster::start_with(site.lab(), &options);
    let args: Vec<_> = options.run.iter().map(String::as_str).collect();

    let mut costs = Vec::new();
    for number in 0..EPOCHS {
        if number == EPOCHS / 2 {
            for index in 0..HOSTS {
                cluster.node_mut(index).restart_with(&args);
            }
            cluster.wait_for_members(HOSTS, Duration::from_mins(1));
        }
        shards.sort_by_cached_key(|it| sha256(format!("{number} {}", it.0).as_bytes()));
        let parts = || cluster.nodes().iter().zip(shards.chunks(SHARDS / HOSTS));
        let jobs = parts().map(|(node, part)| {
            let keys: Vec<_> = part.iter().map(|it| &*it.0).collect();
            let script = format!(
                "export AWS_ENDPOINT_URL={S3} AWS_ACCESS_KEY_ID={KEY_ID} AWS_SECRET_ACCESS_KEY={SECRET} AWS_REGION=us-east-1
                SHARDS='{}'\n{epoch}",
                keys.join(" ")
            );
            shell(node, "user", &script)
        });
        let before = site.lab().source().counters();
        for ((node, part), done) in parts().zip(run_all(jobs.collect())) {
            expect_success(node, &done);
            let found = done.stdout.lines().map(|line| &line[..64]);
            assert!(found.eq(part.iter().map(|it| &*it.1)), "{done:#?}");
        }
        let sent = site.lab().source().counters().since(before).sent_bytes;
        costs.push(as_float(sent) / as_float((SHARDS * length) as u64));
    }
    let copies: f64 = costs.iter().sum();
    eprintln!("{name}: {copies:.3} copies, by epoch {costs:.3?}");
    assert!((1.0..=MAX_COPIES).contains(&copies), "{costs:.3?}");
}

#[test]
fn with_boto3() {
    let epoch = format!(
        "dfnode exec -- $TOOLS/boto3/bin/python - $SHARDS <<'END'
import boto3, hashlib, sys
{}
for key in sys.argv[1:]:
    print(hashlib.sha256(read_shard(key)).hexdigest())
END",
        recipe("python")
    );
    costs_about_one_copy("boto3", &[], &epoch);
}

#[test]
fn with_rclone_mount() {
    if skips_long_form() {
        return;
    }
    let epoch = format!(
        "{}
        until mountpoint -q data; do kill -0 $!; sleep 0.1; done
        trap 'fusermount3 -u data; wait' EXIT
        (cd data; sha256sum $SHARDS)",
        recipe("sh")
    );
    costs_about_one_copy("rclone mount", &["fusermount3"], &epoch);
}
