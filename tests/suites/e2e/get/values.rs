//! Values as users type them, and responses without end.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::symlink;
use std::process::Command;
use std::sync::Arc;
use std::{fs, thread};

use dfnode_tests::binary::dfnode_path;
use dfnode_tests::lab::{Finished, Job, Process, share_turn};
use dfnode_tests::servers::scripted::Source;
use dfnode_tests::wait::wait_until;
use tempfile::TempDir;

/// A user's folder, and a web server on loopback for its subfolder `www`. A path with `endless` in it has no end.
pub(super) struct Home {
    folder: TempDir,
    url: String,
}

impl Home {
    pub(super) fn new() -> Self {
        let folder = TempDir::new().unwrap();
        symlink(dfnode_path(), folder.path().join("dfget")).unwrap();
        symlink(dfnode_path(), folder.path().join("dfnode")).unwrap();
        let www = folder.path().join("www");
        fs::create_dir(&www).unwrap();
        fs::write(www.join("file"), "content").unwrap();
        fs::write(folder.path().join("settings"), "").unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        thread::spawn(move || {
            for stream in listener.incoming() {
                let www = www.clone();
                thread::spawn(move || respond(&stream?, &www));
            }
        });
        Self { folder, url }
    }

    fn command(&self, script: &str) -> Command {
        let prelude = r#"set -x; export PATH=$PWD:/usr/bin:/bin
            exits() { want=$1; got=0; shift; "$@" 2> said || got=$?; cat said >&2; [ $got = $want ]; }
            says() { grep -qF -e "$1" said; }"#;
        let mut shell = Command::new("/bin/sh");
        shell.env_clear().current_dir(&self.folder).envs([
            ("URL", &*self.url),
            ("DFNODE_CONFIG", "settings"),
            ("DFNODE_DATA", "data"),
            ("DFNODE_LISTEN", "127.0.0.1:0"),
            ("DFNODE_NO_MDNS", "true"),
            ("DFNODE_STATUS", "off"),
            ("DFNODE_PROXY", "off"),
        ]);
        shell.args(["-ec", &format!("{prelude}\n{script}")]);
        shell
    }

    /// Runs a script in which every command must succeed. `exits CODE COMMAND` expects a code, and `says TEXT` then
    /// looks in the command's stderr.
    pub(super) fn run(&self, script: &str) -> Finished {
        let done = Job::new(self.command(script)).run();
        done.expect_success(script);
        done
    }

    pub(super) fn start_node(&self, script: &str) -> Process {
        let node = Process::start(&mut self.command(script), &self.folder.path().join("log"));
        wait_until("the start of the node", || node.log().contains("serving"));
        node
    }
}

fn respond(mut stream: &TcpStream, www: &std::path::Path) -> std::io::Result<()> {
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let path = head
        .first()
        .and_then(|line| line.split(' ').nth(1))
        .unwrap_or("/");
    if path.contains("endless") {
        stream.write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")?;
        let chunk = format!("a000\r\n{}\r\n", "0123456789".repeat(0x1000));
        loop {
            stream.write_all(chunk.as_bytes())?;
        }
    }
    let (status, body) =
        fs::read(www.join(&path[1..])).map_or((404, Vec::new()), |body| (200, body));
    let length = body.len();
    write!(
        stream,
        "HTTP/1.1 {status} X\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n"
    )?;
    stream.write_all(&body)
}

#[test]
fn endless_responses_end_at_their_limits() {
    let Some(_turn) = share_turn(&[]) else { return };
    let home = Home::new();
    let ranges = r"for way in --source-only --tag=cached; do
            dfnode get $URL/endless $way --range 3-6 -o part; [ $(cat part) = 3456 ]
            [ $(dfnode get $URL/endless $way --range 5000001-5000002 -o -) = 12 ]
        done";
    home.run(ranges);
    let _node = home.start_node("exec dfnode run");
    home.run(ranges);
    home.run(
        "exits 8 dfget -r $URL/endless/ -O tree; says 'sends over'
        exits 1 dfnode get $URL/file --digest-from endless; says 'too long'
        exits 2 dfnode get $URL/file --digest-from /dev/zero; says 'too long'",
    );
}

#[test]
fn source_only_replaces_files_that_seem_unchanged() {
    let Some(_turn) = share_turn(&[]) else { return };
    let contents = [b"old", b"new"].map(|content| Arc::new(content.to_vec()));
    let source = Source::start(
        |it| it.file_with(&[("ETag", "\"fixed\"")]),
        contents.into(),
        None,
    );
    let (home, url) = (Home::new(), source.http());
    let _node = home.start_node("exec dfnode run");
    let get = format!("dfnode get {url}/a {url}/b -o out");
    home.run(&get);
    source.next_round();
    home.run(&format!(
        "{get} --source-only; [ $(cat out/a out/b) = newnew ]"
    ));
}

#[test]
fn digests_of_every_kind_are_checked() {
    let Some(_turn) = share_turn(&[]) else { return };
    let home = Home::new();
    let _node = home.start_node("exec dfnode run");
    home.run(
        r#"for kind in md5 sha1 sha256 sha384 sha512; do
            sum=$(${kind}sum < www/file | cut -d' ' -f1)
            exits 5 dfnode get $URL/file --digest $(echo $sum | tr 0-9 1-90) -o wrong; [ ! -e wrong ]
            dfnode get $URL/file --digest $sum --json | grep -F "$kind:$sum"
        done
        (cd www; echo new > file; sha512sum file > SHA512SUMS)
        dfnode get $URL/file --digest-from SHA512SUMS; cmp file www/file
        echo "$sum  file" > SHA512SUMS
        exits 0 dfnode get $URL/file --digest-from SHA512SUMS; says 'write --digest-from ./SHA512SUMS'
        cp SHA512SUMS only-here
        for local in ./SHA512SUMS $PWD/SHA512SUMS file://$PWD/SHA512SUMS only-here -; do
            exits 5 dfnode get $URL/file --digest-from $local < SHA512SUMS
        done
        dfnode get $URL/file --digest-from ./www/SHA512SUMS
        exits 4 dfnode get $URL/file --digest-from ./missing"#,
    );
}

#[test]
fn doubtful_values_warn_and_keep_their_meaning() {
    let Some(_turn) = share_turn(&[]) else { return };
    let home = Home::new();
    home.run(
        r#"unset DFNODE_DATA
        printf 'data = "~/df"\ntotal-limit = "100Mb/s"\ncache-size = 5000000000\n' > settings
        for command in 'config check' "get $URL/file"; do
            exits 0 env DFNODE_LOCAL_LIMIT=8mb dfnode $command
            says 'settings: data: `~/df` is taken literally'
            says 'settings: total-limit: `100Mb/s` is read as bytes'
            says 'DFNODE_LOCAL_LIMIT: `8mb`'
        done
        [ -d './~/df' ]
        dfnode config print | grep 'total-limit = "100MB/s"'
        exits 0 dfnode config check --data data --total-limit 1MB; [ ! -s said ]
        exits 0 dfnode get -q $URL/file; [ ! -s said ]
        exits 2 dfnode get $URL/file '--cacert=$HOME/ca'; says '--cacert: `$HOME/ca`'
        exits 2 dfnode run '--config=~/settings'; says 'does not expand `~`'
        exits 0 dfget $URL/file --ratelimit 8Mb; says '`8Mb` is read as bytes'"#,
    );
    let log = home.start_node("unset DFNODE_DATA; exec dfnode run").log();
    assert!(log.contains("`~/df`") && log.contains("`100Mb/s`"), "{log}");
}
