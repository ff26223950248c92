//! A node that serves the dashboard, and a browser that changes its policies.

use crate::browser::Browser;
use crate::server::{http_request, reserve_port};
use serde_json::{Value, json};
use std::net::SocketAddr;
use strandline_embed::{Builder, Log, Record, Strandline};
use strandline_ops::http::{Access, Budget, Token};
use strandline_ops::request::Role;
use tempfile::TempDir;

pub(crate) const AGE: &str = "retention.max_age_ms";
pub(crate) const SIZE: &str = "retention.max_bytes";
pub(crate) const DAY_MS: u64 = 86_400_000;
pub(crate) const MIB: u64 = 1 << 20;

/// A node that serves the dashboard. Its policy `logs` keeps 30 days or 100 MiB.
pub(crate) struct Served {
    pub node: Strandline,
    pub address: SocketAddr,
    pub administrator: Token,
    pub reader: Token,
    pub directory: TempDir,
    /// Keeps other tests' servers off the address once the node is closed.
    _port: tokio::net::TcpSocket,
}

impl Served {
    pub(crate) fn new(drives: usize) -> Served {
        Served::at(tempfile::tempdir().expect("a temporary directory"), drives, |builder| builder)
    }

    /// The drives are the subdirectories 0, 1 and so on.
    pub(crate) fn at(directory: TempDir, drives: usize, configure: impl FnOnce(Builder) -> Builder) -> Served {
        let (port, address) = reserve_port();
        let listener = std::net::TcpListener::bind(address).expect("a port");
        let administrator = Token::random().expect("a token");
        let reader = Token::random().expect("a token");
        let lines = [administrator.line("bo", Role::Administrator), reader.line("ann", Role::Reader)].join("\n");
        let access = Access::parse(&lines, Budget::default()).expect("access");
        let mut builder = Strandline::builder(directory.path().join("0")).http(listener, access);
        for drive in 1..drives {
            builder = builder.drive(directory.path().join(drive.to_string()));
        }
        let node = configure(builder).options(|options| options.journal_bytes(4 * MIB)).open().expect("opened");
        let served = Served { node, address, administrator, reader, directory, _port: port };
        served.ok("PUT /policies/logs", json!({ "fields": { AGE: 30 * DAY_MS, SIZE: 100 * MIB } }));
        served
    }

    pub(crate) fn send_as(&self, token: &Token, route: &str, body: Value) -> (u16, Value) {
        let (method, path) = route.split_once(' ').expect("method and path");
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let response = http_request(self.address, method, path, token.reveal(), body.as_bytes());
        (response.status, serde_json::from_str(&response.body).expect("JSON"))
    }

    #[track_caller]
    pub(crate) fn ok(&self, route: &str, body: Value) -> Value {
        let (status, response) = self.send_as(&self.administrator, route, body);
        assert_eq!(status, 200, "{route}: {response}");
        response
    }

    #[track_caller]
    pub(crate) fn assert_refused(&self, route: &str, body: Value, status: u16, code: &str) {
        let (got, response) = self.send_as(&self.administrator, route, body);
        assert_eq!((got, response["error"].as_str()), (status, Some(code)), "{route}: {response}");
    }

    /// The stored fields of a policy, or null.
    pub(crate) fn fields(&self, name: &str) -> Value {
        self.ok("GET /policies", Value::Null)["policies"][name]["fields"].clone()
    }

    /// Creates a topic of the policy `logs`. Each partition gets `batches` batches of ten values of one key, of 4 KiB each.
    pub(crate) fn topic(&self, name: &str, partitions: u32, batches: usize) -> Vec<Log> {
        self.ok(&format!("PUT /topics/{name}?policy=logs&partitions={partitions}"), Value::Null);
        let logs = Vec::from_iter((0..partitions).map(|number| self.node.existing_log(name, number).expect("a log")));
        for log in &logs {
            for _ in 0..batches {
                let mut batch = log.batch();
                for _ in 0..10 {
                    let record = Record { key: Some(b"key"), value: Some(&[7; 4096]), ..Record::default() };
                    batch.push(&record).expect("space");
                }
                log.append_batch(batch).expect("durable");
            }
        }
        logs
    }

    /// Runs enough retention passes to seal, expire and shorten all that is due.
    pub(crate) fn sweep(&self) {
        for _ in 0..4 {
            self.ok("POST /sweep", Value::Null);
        }
    }

    /// A browser in which the administrator sees this page, such as `topic=clicks`.
    pub(crate) fn page(&self, address: &str) -> Option<Browser> {
        let mut browser = Browser::start()?;
        browser.set_viewport(1_200, 800, "dark");
        browser.navigate(&format!("http://{}/#token={}&{address}", self.address, self.administrator.reveal()));
        Some(browser)
    }

    /// A browser in which the editor of this policy is open.
    pub(crate) fn editor(&self, policy: &str) -> Option<Editor> {
        let mut editor = Editor(self.page("policies")?);
        editor.open(policy);
        Some(editor)
    }

    /// The policy that a topic is bound to, or null.
    pub(crate) fn policy_of(&self, topic: &str) -> Value {
        self.ok(&format!("GET /topics/{topic}/policy"), Value::Null)["policy"].clone()
    }
}

/// A browser, with helpers for the dialog.
pub(crate) struct Editor(pub Browser);

impl Editor {
    pub(crate) fn open(&mut self, policy: &str) {
        self.press_in_row(policy, "Edit");
        self.0.wait_for("draft.step === 'editing'");
    }

    /// Presses a button in the list of policies.
    pub(crate) fn press_in_row(&mut self, policy: &str, label: &str) {
        self.0.activate(&format!(
            "[...[...$('policies').querySelectorAll('tr')].find((row) => row.cells[0].innerText === '{policy}')\
             .querySelectorAll('button')].find((button) => button.innerText === '{label}')"
        ));
    }

    pub(crate) fn input(field: &str) -> String {
        format!("$('field-{field}').nextElementSibling.firstChild")
    }

    pub(crate) fn choose(&mut self, field: &str, state: &str) {
        self.0.evaluate(&format!("$('field-{field}').value = '{state}'; $('field-{field}').onchange()"));
    }

    /// Types a value, and leaves the focus in its input.
    pub(crate) fn set(&mut self, field: &str, value: &str) {
        self.choose(field, "is");
        self.0.evaluate(&format!("{0}.focus(); {0}.select()", Editor::input(field)));
        self.0.call("Input.insertText", json!({ "text": value }));
    }

    pub(crate) fn value(&mut self, field: &str) -> Value {
        self.0.evaluate(&format!("{}.value", Editor::input(field)))
    }

    pub(crate) fn wait_for_text(&mut self, text: &str) {
        self.0.wait_for(&format!("$('editor').open && $('editor').innerText.includes({})", json!(text)));
    }

    pub(crate) fn wait_until_closed(&mut self) {
        self.0.wait_for("!$('editor').open");
    }

    /// Makes requests with this method wait in the page until it calls `release()`, as a slow network would.
    pub(crate) fn delay(&mut self, method: &str) {
        self.0.evaluate(&format!(
            "{{ const real = fetch; window.release = null; window.fetch = (url, options) => options.method !== '{method}' \
             ? real(url, options) : new Promise((go) => {{ release = () => {{ fetch = real; const sent = real(url, options); \
             go(sent); return sent.then(() => null, () => null) }} }}) }}"
        ));
    }
}

pub(crate) fn deleted(logs: &[Log]) -> u64 {
    logs.iter().map(|log| log.offsets().start).sum()
}
