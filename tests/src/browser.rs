//! Headless Chromium on a host of the lab, driven through the `WebDriver` protocol.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::lab::{Host, Process, program};
use crate::wait::wait_until;

/// The programs that a browser needs.
pub const PROGRAMS: [&str; 3] = ["chromium", "chromedriver", "curl"];
/// The variable that names a folder for screenshots.
const SCREENSHOTS: &str = "DFNODE_SCREENSHOTS";
const PORT: u16 = 9515;
const TIMEOUT: Duration = Duration::from_mins(1);

/// A browser with one tab. Dropping it ends all its processes.
pub struct Browser<'lab> {
    host: &'lab Host,
    session: String,
    driver: Process,
}

impl<'lab> Browser<'lab> {
    pub fn start(host: &'lab Host) -> Self {
        // Chromium fails its requests when an address changes, as the link-local one does a second or two after the lab's start.
        wait_until("the host's addresses", || {
            let mut list = host.command("ip");
            let listed = list.args(["-6", "address", "show", "tentative"]).output();
            listed.unwrap().stdout.is_empty()
        });
        // In a namespace of their own, the browser's processes end with the driver.
        let mut command = host.command("unshare");
        command.args(["--pid", "--fork", "--mount-proc", "--kill-child"]);
        command.args(["chromedriver", &format!("--port={PORT}")]);
        command.env("HOME", host.dir()).env("TMPDIR", host.dir());
        let driver = Process::start(&mut command, &host.dir().join("chromedriver.log"));
        let mut browser = Self {
            host,
            session: String::new(),
            driver,
        };
        wait_until("the start of chromedriver", || {
            assert!(browser.driver.is_running(), "{}", browser.driver.log());
            browser.send("/status", None).is_ok()
        });
        let args = [
            "--headless",
            // The sandbox does not run as root.
            "--no-sandbox",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--no-proxy-server",
            "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
        ];
        let wanted = json!({
            "goog:chromeOptions": {"binary": program("chromium"), "args": args},
            "goog:loggingPrefs": {"browser": "SEVERE"},
        });
        let session = browser.post(
            "/session",
            &json!({"capabilities": {"alwaysMatch": wanted}}),
        );
        browser.session = format!("/session/{}", session["sessionId"].as_str().unwrap());
        browser
    }

    pub fn open(&self, url: &str) {
        self.post("/url", &json!({"url": url}));
    }

    /// Runs the body of a function in the page, and returns its result.
    pub fn run(&self, script: &str) -> Value {
        self.post("/execute/sync", &json!({"script": script, "args": []}))
    }

    /// Waits until a JavaScript expression is true.
    pub fn wait_for(&self, expression: &str) {
        let script = format!("return Boolean({expression})");
        self.retry(expression, || (self.run(&script) == true).then_some(()));
    }

    /// Waits until an element that the CSS `selector` matches shows `text`.
    pub fn wait_for_text(&self, selector: &str, text: &str) {
        let (selector, text) = (json!(selector), json!(text));
        self.wait_for(&format!(
            "[...document.querySelectorAll({selector})].some(it => it.innerText.includes({text}))"
        ));
    }

    /// Clicks with the mouse on the link or button with this label, within the element `tag`.
    pub fn click(&self, tag: &str, label: &str) {
        let path = format!("//{tag}//*[self::a or self::button][. = '{label}']");
        self.act(&path, "click", &json!({}));
    }

    /// Replaces the text of the field with this name or id, key by key.
    pub fn fill(&self, field: &str, text: &str) {
        let path = format!("//input[@name = '{field}' or @id = '{field}']");
        self.act(&path, "clear", &json!({}));
        self.act(&path, "value", &json!({"text": text}));
    }

    /// Presses these keys, wherever the focus is.
    pub fn press(&self, keys: &str) {
        let stroke = |key| ["keyDown", "keyUp"].map(|kind| json!({"type": kind, "value": key}));
        let strokes: Vec<_> = keys.chars().flat_map(stroke).collect();
        let keyboard = json!({"type": "key", "id": "keyboard", "actions": strokes});
        self.post("/actions", &json!({"actions": [keyboard]}));
    }

    /// Sets the size of the screen, and the system's choice of `light` or `dark`.
    pub fn emulate(&self, (width, height): (u32, u32), scheme: &str) {
        let call = |name, params| {
            self.post("/goog/cdp/execute", &json!({"cmd": name, "params": params}));
        };
        let is_phone = width < height;
        let screen =
            json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": is_phone});
        call("Emulation.setDeviceMetricsOverride", screen);
        let features = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
        call("Emulation.setEmulatedMedia", features);
    }

    /// Saves the screen as NAME.png, if `DFNODE_SCREENSHOTS` names a folder.
    pub fn screenshot(&self, name: &str) {
        if let Some(folder) = env::var_os(SCREENSHOTS) {
            self.save_screen(&Path::new(&folder).join(format!("{name}.png")));
        }
    }

    /// Saves the screen as a PNG file.
    pub fn save_screen(&self, path: &Path) {
        let text = self.send("/screenshot", None).unwrap();
        fs::write(path, STANDARD.decode(text.as_str().unwrap()).unwrap()).unwrap();
    }

    /// The errors of scripts and of the security policy since the last call. Failed requests are left out.
    pub fn errors(&self) -> Vec<Value> {
        let log = self.log();
        let lines = log.as_array().unwrap().iter();
        lines
            .filter(|it| it["source"] != "network")
            .cloned()
            .collect()
    }

    /// All errors since the last call.
    fn log(&self) -> Value {
        self.post("/se/log", &json!({"type": "browser"}))
    }

    /// The element may not be there yet, or be replaced between two requests.
    fn act(&self, path: &str, action: &str, body: &Value) {
        self.retry(&format!("{action} on {path}"), || {
            let found = self.send("/element", Some(&json!({"using": "xpath", "value": path})));
            let id = found.ok()?.as_object()?.values().next()?.clone();
            let path = format!("/element/{}/{action}", id.as_str()?);
            self.send(&path, Some(body)).ok()
        });
    }

    fn retry<T>(&self, what: &str, attempt: impl Fn() -> Option<T>) {
        let began = Instant::now();
        while attempt().is_none() {
            if began.elapsed() > TIMEOUT {
                self.screenshot("failure");
                let text = self.run("return document.body.innerText");
                panic!("no {what} in {text}; errors: {}", self.log());
            }
            thread::sleep(Duration::from_millis(50));
        }
    }

    fn post(&self, path: &str, body: &Value) -> Value {
        let reply = self.send(path, Some(body));
        reply.unwrap_or_else(|error| panic!("{path} {body}: {error}"))
    }

    fn send(&self, path: &str, body: Option<&Value>) -> Result<Value, String> {
        let mut curl: Command = self.host.command("curl");
        curl.args([
            "-sS",
            "--fail-with-body",
            "--noproxy",
            "*",
            "--max-time",
            "120",
        ]);
        curl.arg(format!("http://127.0.0.1:{PORT}{}{path}", self.session));
        if let Some(body) = body {
            curl.args(["--data-raw", &body.to_string()]);
        }
        let done = curl.output().unwrap();
        if !done.status.success() {
            return Err(String::from_utf8_lossy(&[done.stderr, done.stdout].concat()).into_owned());
        }
        Ok(serde_json::from_slice::<Value>(&done.stdout).unwrap()["value"].take())
    }
}
