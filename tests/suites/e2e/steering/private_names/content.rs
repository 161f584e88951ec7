//! Private content of each kind, with a mark in its name, and public content with the same bytes.

/// Every mark is this and a word.
pub(super) const MARK: &str = "zq7-";

/// Installs the program `$PROGRAM` and a helper, whose errors quote the URL.
pub(super) const INSTALL: &str = r#"
touch /usr/local/bin/dfnode; mount --bind $PROGRAM /usr/local/bin/dfnode
for uid in 0 1001 1002; do install -d -m 700 -o $uid /home/$uid; done
mkdir /nas; mount -t tmpfs tmpfs /nas
cat > /usr/local/bin/dfnode-source-vault <<'END'
#!/bin/sh
case "$1 $2" in
*/broken) echo "cannot open $2" >&2; exit 1;;
describe*) echo 1000 one;;
*) head -c $4 /dev/zero;;
esac
END
chmod 755 /usr/local/bin/dfnode-source-vault"#;

/// What all scripts may use.
pub(super) const PRELUDE: &str = r#"
S=http://source.test; LOGIN='Authorization: Bearer dummy'; SIGNED='X-Amz-Algorithm=a&X-Amz-Credential=b&X-Amz-Signature=c'
export HF_ENDPOINT=$S AWS_ENDPOINT_URL=$S AWS_EC2_METADATA_DISABLED=true
get() { dfnode get "$@" -o $(mktemp -u out.XXXXXX); }
fails() { if "$@"; then return 1; fi; }
log_in() {
    export HF_TOKEN=dummy AWS_ACCESS_KEY_ID=dummy AWS_SECRET_ACCESS_KEY=dummy
    mkdir -p .docker; echo '{"auths": {"source.test": {"auth": "bWU6ZHVtbXk="}}}' > .docker/config.json
}
proxied() { curl -fsS -x 127.0.0.1:65001 "$@"; }
layer() { echo $S/v2/$1/blobs/$(proxied "${@:3}" $S/v2/$1/manifests/$2 | grep -o 'sha256:[0-9a-f]*'); }
pull() { proxied -o /dev/null "${@:3}" $(layer "$@"); }
"#;

/// Root runs this on the second host, before anything else.
pub(super) const PUBLIC_FIRST: &str = "
pull open-image base; pull open-image other; get hf://acme/open-model/common; get $S/open-file";

/// Alice runs this on the first host. It prints the address of a secret share.
pub(super) const CACHED: &str = r#"
log_in
get $S/zq7-login/a -H "$LOGIN"
get http://me:dummy@source.test/zq7-user/a
get "$S/zq7-signed/a?$SIGNED"
get s3://zq7-bucket/zq7-object
get hf://zq7-owner/zq7-model/zq7-weights
get hf://acme/zq7-copy/common
get hf://acme/zq7-first/early
get hf://acme/zq7-twin/licensed
curl -fsS -o /dev/null -H "$LOGIN" 127.0.0.1:65001/hf/acme/zq7-client/resolve/main/tool
pull zq7-image zq7-tag -u me:dummy
pull zq7-derived base -u me:dummy
pull zq7-before later -u me:dummy
get vault://zq7-helper/a
echo private > /nas/zq7-nas; get file:///nas/zq7-nas
echo secret > draft; dfnode share draft --secret --replicas 1 --wait"#;

/// Bob runs this on the first host. He gets the bytes of Alice's files under other names.
pub(super) const PUBLIC_LATER: &str = "
pull open-image base; pull open-image later; get hf://acme/open-model/common; get hf://acme/open-model/early
HF_TOKEN=bob get hf://acme/bobs/licensed";

/// Root runs this on the second host, and the first one gets copies. `$SECRET` is Alice's share.
pub(super) const JOBS: &str = r#"
dfnode pin $S/v2/open-pin/manifests/pinned hf://acme/open-weights/spread --hosts all --wait
dfnode pin "$SECRET" $S/open-file --hosts all --wait
log_in
dfnode pin $S/zq7-pin/a -H "$LOGIN" --hosts all --wait
dfnode pin $S/v2/zq7-replica/manifests/other --hosts all --wait
dfnode preheat hf://acme/zq7-preheat/warm --wait
dfnode pin $S/zq7-blocked/a -H "$LOGIN" --hosts all --wait
dfnode block $S/zq7-blocked/ --reason zq7-reason"#;

/// Alice runs this on the first host. A restart forgets these names.
pub(super) const UNCACHED: &str = r#"
fails get $S/zq7-forgot/a
fails get $S/zq7-blocked/b
log_in
fails get $S/zq7-lost/missing -H "$LOGIN"
fails get "$S/zq7-expired/broken?$SIGNED"
fails get s3://zq7-empty/missing
fails get hf://acme/zq7-absent/missing
fails get hf://acme/zq7-damaged/broken
fails pull zq7-corrupt broken-layer -u me:dummy
get $S/zq7-direct/a -H "$LOGIN" --source-only
echo own > zq7-home; get file://$PWD/zq7-home
proxied -o /dev/null -u me:dummy -H 'If-None-Match: "x"' $(layer zq7-image zq7-tag -u me:dummy)"#;

/// Alice runs this on the second host, which learns the version from the first.
pub(super) const ELSEWHERE: &str = r#"fails get $S/zq7-login/a; get "$SECRET""#;

/// Alice starts each of these on the first host. None ends, except the helper's, which fails after its retries.
pub(super) const RUNNING: [&str; 5] = [
    r#"dfnode get $S/zq7-crawling/slow -H "$LOGIN" -o 1"#,
    "dfnode get s3://zq7-cold/slow -o 2",
    "dfnode get hf://acme/zq7-large/slow -o 3",
    "dfnode get vault://zq7-retried/broken -o 4",
    "curl -sS -x 127.0.0.1:65001 -u me:dummy $(layer zq7-pulling slow-layer -u me:dummy) -o 5",
];

/// Root runs this on the first host.
pub(super) const UNFINISHED_JOBS: &str = r#"
dfnode preheat $S/zq7-warming/slow -H "$LOGIN"
fails dfnode preheat $S/zq7-failing/without-login/missing --wait
fails dfnode preheat $S/zq7-pin/a $S/zq7-failing/missing -H "$LOGIN" --wait"#;

/// The marks in a text.
pub(super) fn marks(text: &str) -> impl Iterator<Item = String> {
    text.split(MARK).skip(1).map(|rest| {
        let word: String = rest.chars().take_while(char::is_ascii_lowercase).collect();
        format!("{MARK}{word}")
    })
}
