//! Drives headless Chromium over its DevTools pipe, which carries NUL-terminated JSON messages.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};
use strandline_testkit::skipped;
use tempfile::TempDir;

/// Chromium reads from descriptor 3 and writes to 4. A shell sets those up, since safe Rust cannot.
const START: &str = "exec chromium --headless --no-sandbox --disable-gpu --disable-background-networking --disable-component-update \
                     --disable-dev-shm-usage --no-first-run --hide-scrollbars --remote-debugging-pipe --user-data-dir=\"$0\" about:blank \
                     3<&0 4>&1 </dev/null >/dev/null 2>&1";

/// The timeout of `wait_for`.
const WAIT: Duration = Duration::from_secs(60);

/// A browser with one page.
pub(crate) struct Browser {
    child: Child,
    to: ChildStdin,
    from: BufReader<ChildStdout>,
    session: String,
    number: u64,
    /// The page's errors and warnings.
    pub errors: Vec<String>,
    _profile: TempDir,
}

impl Browser {
    /// Starts a browser. If Chromium is not installed, reports the test as skipped and returns `None`.
    pub(crate) fn start() -> Option<Browser> {
        let there = Command::new("chromium").arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status();
        if !there.is_ok_and(|status| status.success()) {
            skipped("there is no chromium");
            return None;
        }
        let profile = tempfile::tempdir().expect("a temporary directory");
        let mut child = Command::new("sh")
            .args(["-c", START])
            .arg(profile.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("a browser");
        let (to, from) = (child.stdin.take().expect("a pipe"), BufReader::new(child.stdout.take().expect("a pipe")));
        let (session, errors) = (String::new(), Vec::new());
        let mut browser = Browser { child, to, from, session, number: 0, errors, _profile: profile };
        let target = browser.call("Target.createTarget", json!({ "url": "about:blank" }));
        let attached =
            browser.call("Target.attachToTarget", json!({ "targetId": target["targetId"], "flatten": true }));
        browser.session = attached["sessionId"].as_str().expect("a session").to_owned();
        for domain in ["Page.enable", "Runtime.enable", "Log.enable"] {
            browser.call(domain, json!({}));
        }
        Some(browser)
    }

    /// Calls a DevTools method and returns its result.
    pub(crate) fn call(&mut self, method: &str, parameters: Value) -> Value {
        self.number += 1;
        let mut message = json!({ "id": self.number, "method": method, "params": parameters });
        if !self.session.is_empty() {
            message["sessionId"] = self.session.as_str().into();
        }
        self.to.write_all(format!("{message}\0").as_bytes()).expect("the request is sent");
        loop {
            let mut response = Vec::new();
            self.from.read_until(0, &mut response).expect("the browser responds");
            let response: Value =
                serde_json::from_slice(response.strip_suffix(&[0]).expect("a whole message")).expect("JSON");
            if response["id"] == self.number {
                assert!(response["error"].is_null(), "{method}: {}", response["error"]);
                return response["result"].clone();
            }
            self.note(&response);
        }
    }

    fn note(&mut self, event: &Value) {
        let parameters = &event["params"];
        let is_error = match event["method"].as_str() {
            Some("Runtime.exceptionThrown") => true,
            Some("Runtime.consoleAPICalled") => {
                ["error", "warning", "assert"].contains(&parameters["type"].as_str().unwrap_or(""))
            }
            Some("Log.entryAdded") => {
                ["error", "warning"].contains(&parameters["entry"]["level"].as_str().unwrap_or(""))
            }
            _ => false,
        };
        if is_error {
            self.errors.push(parameters.to_string());
        }
    }

    /// Sets the viewport size and the color scheme.
    pub(crate) fn set_viewport(&mut self, width: u32, height: u32, scheme: &str) {
        let size = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600 });
        self.call("Emulation.setDeviceMetricsOverride", size);
        let features = json!([{ "name": "prefers-color-scheme", "value": scheme }]);
        self.call("Emulation.setEmulatedMedia", json!({ "features": features }));
    }

    /// Loads a URL.
    pub(crate) fn navigate(&mut self, address: &str) {
        self.call("Page.navigate", json!({ "url": address }));
    }

    /// Evaluates a script in the page and returns its value.
    pub(crate) fn evaluate(&mut self, script: &str) -> Value {
        let response =
            self.call("Runtime.evaluate", json!({ "expression": script, "returnByValue": true, "awaitPromise": true }));
        assert!(response["exceptionDetails"].is_null(), "{script}: {}", response["exceptionDetails"]);
        response["result"]["value"].clone()
    }

    /// Waits until a script evaluates to a truthy value.
    pub(crate) fn wait_for(&mut self, script: &str) {
        let begun = Instant::now();
        while self.evaluate(&format!("(() => {{ try {{ return Boolean({script}) }} catch {{ return false }} }})()"))
            != true
        {
            let text = if begun.elapsed() > WAIT { self.evaluate("document.body.innerText") } else { Value::Null };
            assert!(begun.elapsed() < WAIT, "the page never satisfied {script}; it shows {text}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Waits until the element with this ID shows `text`.
    pub(crate) fn wait_for_text(&mut self, id: &str, text: &str) {
        let part = format!("document.getElementById('{id}')");
        self.wait_for(&format!("{part}.checkVisibility() && {part}.innerText.includes({})", json!(text)));
    }

    /// Waits until the elements that the selector matches have exactly these texts.
    pub(crate) fn wait_for_texts(&mut self, selector: &str, texts: &[&str]) {
        let found = format!("[...document.querySelectorAll({})].map((part) => part.textContent)", json!(selector));
        self.wait_for(&format!("JSON.stringify({found}) === JSON.stringify({})", json!(texts)));
    }

    /// Waits until the header has this class: `good`, `warning`, `bad` or `stale`.
    pub(crate) fn wait_for_state(&mut self, state: &str) {
        self.wait_for(&format!("document.getElementById('state').className === '{state}'"));
    }

    /// Waits until a script finds a visible element, and clicks it. Unlike the mouse, this cannot miss during a redraw.
    pub(crate) fn activate(&mut self, element: &str) {
        self.wait_for(&format!("((found) => found.checkVisibility() && !found.disabled && !found.click())({element})"));
    }

    /// Replaces the text of the input with this ID, as typing or pasting does.
    pub(crate) fn type_into(&mut self, id: &str, text: &str) {
        let input = format!("document.getElementById('{id}')");
        self.wait_for(&format!("({input}.focus(), {input}.select(), document.activeElement === {input})"));
        self.call("Input.insertText", json!({ "text": text }));
    }

    /// The browser logs each request that is refused or fails, which is no error of the page.
    #[track_caller]
    pub(crate) fn assert_no_errors(&self) {
        assert!(self.errors.iter().all(|error| error.contains("Failed to load resource")), "{:?}", self.errors);
    }

    /// Clicks the middle of an element with the mouse, which a disabled or covered element does not receive.
    pub(crate) fn click(&mut self, selector: &str) {
        let middle = self.evaluate(&format!(
            "{{ const element = document.querySelector({}); element.scrollIntoView({{ block: 'nearest' }}); \
             const box = element.getBoundingClientRect(); [box.x + box.width / 2, box.y + box.height / 2] }}",
            json!(selector)
        ));
        for kind in ["mousePressed", "mouseReleased"] {
            let event = json!({ "type": kind, "x": middle[0], "y": middle[1], "button": "left", "clickCount": 1 });
            self.call("Input.dispatchMouseEvent", event);
        }
    }

    pub(crate) fn press_enter(&mut self) {
        self.press("Enter", 13, "\r");
    }

    pub(crate) fn press_escape(&mut self) {
        self.press("Escape", 27, "");
    }

    fn press(&mut self, key: &str, code: u8, text: &str) {
        for kind in ["keyDown", "keyUp"] {
            let event = json!({ "type": kind, "key": key, "windowsVirtualKeyCode": code, "text": text });
            self.call("Input.dispatchKeyEvent", event);
        }
    }

    /// Saves a screenshot of the whole page to the directory in `STRANDLINE_PICTURES`, if that is set.
    pub(crate) fn screenshot(&mut self, name: &str) {
        let Some(directory) = std::env::var_os("STRANDLINE_PICTURES") else { return };
        let screenshot = self.call("Page.captureScreenshot", json!({ "format": "png", "captureBeyondViewport": true }));
        let screenshot = BASE64_STANDARD.decode(screenshot["data"].as_str().expect("a picture")).expect("Base64");
        std::fs::write(std::path::Path::new(&directory).join(format!("{name}.png")), screenshot).expect("a file");
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
