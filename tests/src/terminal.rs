//! A real terminal of 80 columns: tmux, with a socket of its own.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use crate::binary::dfnode_path;
use crate::cluster::Node;
use crate::lab::Process;

const TIMEOUT: Duration = Duration::from_mins(1);

/// An interactive shell on a node's host, in which `dfnode` uses that node.
pub struct Terminal {
    _server: Process,
    socket: PathBuf,
}

impl Terminal {
    pub fn open(node: &Node<'_>) -> Self {
        let home = node.host().dir();
        let (socket, programs) = (
            home.join("tmux"),
            Path::new(dfnode_path()).parent().unwrap(),
        );
        let mut server = node.host().command("env");
        server.args(["-i", "LANG=C.UTF-8", "PS1=> "]);
        server.arg(format!("HOME={}", home.display()));
        server.arg(format!("DFNODE_DATA={}", node.data().display()));
        server
            .args(["tmux", "-D", "-f", "/dev/null", "-S"])
            .arg(&socket);
        let terminal = Self {
            _server: Process::start(&mut server, &home.join("tmux.log")),
            socket,
        };
        wait_for(
            || terminal.tmux(&["show", "-s"]),
            |it| it.contains("escape-time"),
        );
        let (home, path) = (
            home.to_str().unwrap(),
            format!("PATH={}:/usr/bin:/bin", programs.display()),
        );
        terminal.tmux(&["new", "-d", "-x80", "-y50", "-c", home, "env", &path, "sh"]);
        terminal.shows(">");
        terminal
    }

    /// Types `line` and Enter.
    pub fn enter(&self, line: &str) {
        self.tmux(&["send-keys", line, "Enter"]);
    }

    /// Presses one key, by its name in tmux.
    pub fn press(&self, key: &str) {
        self.tmux(&["send-keys", key]);
    }

    /// Waits until the screen, with its history, passes `check`, and returns it.
    pub fn wait(&self, check: impl Fn(&str) -> bool) -> String {
        let screen = || self.tmux(&["capture-pane", "-p", "-S-"]);
        wait_for(|| screen().trim_end().to_owned(), check)
    }

    /// Waits until a row contains `text`, and returns the screen.
    pub fn shows(&self, text: &str) -> String {
        self.wait(|screen| screen.contains(text))
    }

    fn tmux(&self, words: &[&str]) -> String {
        let mut client = Command::new("tmux");
        client.args(["-N", "-S"]).arg(&self.socket).args(words);
        let said = client.env_remove("TMUX").output().unwrap();
        String::from_utf8_lossy(&[said.stdout, said.stderr].concat()).into_owned()
    }
}

/// Reads a text until it passes `check`.
pub fn wait_for(read: impl Fn() -> String, check: impl Fn(&str) -> bool) -> String {
    let started = Instant::now();
    loop {
        let text = read();
        if check(&text) {
            return text;
        }
        assert!(started.elapsed() < TIMEOUT, "still waiting at:\n{text}");
        thread::sleep(Duration::from_millis(100));
    }
}
