//! Commands write, delete and disclose nothing that the user has not named.

use std::fs;
use std::os::unix::fs::{lchown, symlink};

use dfnode_content::hub_cache::Snapshot;
use dfnode_source::hubs::HubPath;
use dfnode_tests::lab::share_turn;

use super::values::Home;

const RUN: &str = "exec dfnode run --open --containerd-root off";

#[test]
fn chosen_names_follow_only_the_users_links() {
    let Some(_turn) = share_turn(&[]) else { return };
    let home = Home::new();
    let _node = home.start_node(RUN);
    home.run(
        r#"export DFNODE_DATA=$PWD/data DFNODE_CONFIG=$PWD/settings
        top=$PWD; mkdir out empty; echo untouched > target; echo $URL/file > list; echo 2 > www/second
        dfnode share www/file --name team/file; dfnode share www --name team/www
        cd out; ln -s ../target file; ln -s ../empty www; chown -h 4321 file www
        for words in $URL/file "$URL/file $URL/second -o $top/out/" '-i ../list' "$URL/file --include file -o ." \
            dfnode://team/file dfnode://team/www "-r file://$top/www"; do
            exits 1 dfnode get $words; says 'is a link, which would let user 4321'
        done
        exits 1 dfget $URL/file; says 'user 4321'
        [ $(cat ../target) = untouched ]; [ -z "$(ls -A ../empty)" ]; [ $(cat second) = 2 ]
        rm second; mkfifo second; chown 4321 second
        exits 1 dfnode get $URL/second; says 'is a pipe'

        dfnode get $URL/second -o file; [ $(cat ../target) = 2 ]
        chown -h 0 file www
        dfnode get -i ../list; [ $(cat ../target) = content ]
        dfnode get dfnode://team/www; [ -f ../empty/file ]"#,
    );
}

#[test]
fn a_hubs_cache_follows_no_foreign_link() {
    let Some(_turn) = share_turn(&[]) else { return };
    let place = HubPath::of(&"hf://o/r/".parse().unwrap()).unwrap().unwrap();
    let hash = "a".repeat(40);
    for planted in [
        "",
        "/blobs",
        "/refs",
        "/snapshots",
        &format!("/snapshots/{hash}/sub"),
    ] {
        let [root, target] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let link = root.path().join(format!("models--o--r{planted}"));
        fs::create_dir_all(link.parent().unwrap()).unwrap();
        symlink(&target, &link).unwrap();
        let snapshot = Snapshot::new(root.path(), &place, &hash).unwrap();
        let write = || {
            fs::write(snapshot.blob(&hash).unwrap().hold()?.unwrap().path(), "")?;
            snapshot.link("sub/file", &hash)?;
            snapshot.publish()
        };
        for owner in [4321, 0] {
            lchown(&link, Some(owner), None).unwrap();
            let outcome = [write().is_ok(), fs::read_dir(&target).unwrap().count() > 0];
            assert_eq!(outcome, [owner == 0; 2], "{planted}");
        }
    }
}

#[test]
fn a_mistyped_name_reaches_no_other_node() {
    let Some(_turn) = share_turn(&[]) else { return };
    let home = Home::new();
    let _node = home.start_node(&format!("{RUN} --data usual/dfnode"));
    home.run(
        r#"unset DFNODE_DATA; export XDG_DATA_HOME=$PWD/usual
        dfnode share www/file; dfnode tasks > before
        echo 'data = "dta"' > value; echo 'dta = "data"' > key
        exits 1 env DFNODE_DATA=dta dfnode rm --all; says 'looked in dta)'
        exits 1 env DFNODE_CONFIG=value dfnode rm --all; says 'looked in dta)'
        exits 2 env DFNODE_CONFIG=key dfnode rm --all; says 'key, line 1'
        exits 2 env DFNODE_CONFIG=missing dfnode rm --all; says 'cannot read missing'
        exits 0 env DFNODE_DATA=dta dfnode exec -- true; says 'looked in dta)'
        DFNODE_DATA=dta dfnode get $URL/file
        [ $(dfnode tasks | wc -l) = $(wc -l < before) ]"#,
    );
}

#[test]
fn exec_leaves_no_secret_for_others() {
    let Some(_turn) = share_turn(&["apt-config", "setpriv"]) else {
        return;
    };
    let home = Home::new();
    let _node = home.start_node(&format!("{RUN} --packages --proxy 127.0.0.1:0"));
    home.run(
        r#"echo 'Own::Password "SECRET";' > 'apt conf'
        block() { printf -- "-----BEGIN $1-----\n$2\n-----END $1-----\n"; }
        { echo '# SECRET'; block 'PRIVATE KEY' SECRET; block CERTIFICATE PUBLIC; } > own.pem
        export APT_CONFIG='apt conf' CURL_CA_BUNDLE=own.pem left=/var/tmp/dfnode-trust-0/0123456789abcdef
        unshare --mount sh -exc 'mount -t tmpfs none /var/tmp
            install -Dm644 own.pem $left.pem; install -m644 "$APT_CONFIG" $left.conf
            dfnode exec -- apt-config dump > dump 2> said
            eval "$(dfnode env)"; once=$APT_CONFIG; eval "$(dfnode env)"; [ $once = $APT_CONFIG ]
            search() { setpriv --reuid 4321 --regid 4321 --clear-groups grep -rsl "$@"; }
            search PUBLIC $CURL_CA_BUNDLE; search PUBLIC $left.pem; [ -z "$(search SECRET /var/tmp)" ]'
        grep SECRET dump; grep CaInfo dump; says "$left.pem showed"; says "$left.conf showed""#,
    );
}
