//! The dashboard while its server hangs, stops or restarts, and signing in and out.

use crate::browser::Browser;
use crate::common::{strandline, until};
use crate::served::{AGE, Served};
use crate::server::{TestServer, get};
use rustix::process::Signal;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use strandline_ops::http::{Access, Budget, HttpApi, Token};
use strandline_ops::request::Role;
use strandline_ops::service::AdminService;
use strandline_sweeper::schedule::Schedule;
use strandline_testkit::process::ChildGuard;

const IS_DIMMED: &str = "getComputedStyle($('all')).opacity < 1";
const IS_CURRENT: &str = "store && $('state').className !== 'stale' && getComputedStyle($('all')).opacity == 1";

/// Starts `strandline serve` without a token file, and returns the link that it prints.
fn serve(root: &Path, address: &str) -> (ChildGuard, String) {
    let mut command = strandline();
    command.arg("--root").arg(root).args(["serve", "--listen", address]).stdout(Stdio::piped());
    let mut server = ChildGuard::spawn(&mut command).expect("a process");
    let mut link = String::new();
    BufReader::new(server.stdout.take().expect("a pipe")).read_line(&mut link).expect("a line");
    (server, link.trim().to_owned())
}

#[test]
fn a_server_that_hangs_or_stops_is_stale_and_a_restart_says_how_to_get_back_in() {
    let Some(mut browser) = Browser::start() else { return };
    let root = tempfile::tempdir().expect("a temporary directory");
    let (_reserved, address) = crate::server::reserve_port();
    let (mut server, link) = serve(root.path(), &address.to_string());
    browser.set_viewport(1_200, 800, "dark");
    browser.navigate(&link);
    browser.wait_for(IS_CURRENT);

    server.signal(Signal::STOP).expect("a signal");
    browser.wait_for_text("state", "Stale since");
    browser.wait_for(IS_DIMMED);
    browser.screenshot("stale");
    let is_hidden = browser.evaluate("signIn(sessionStorage.getItem(TOKEN)); $('all').hidden");
    assert_eq!(is_hidden, true, "the link is opened again, and the old figures must not pass for new ones");
    assert_eq!(browser.evaluate("POLL_MS + LATE_MS + TICK_MS <= 10000"), true, "the manual promises ten seconds");
    server.signal(Signal::CONT).expect("a signal");
    browser.wait_for(IS_CURRENT);

    server.kill_and_wait().expect("it ends");
    browser.wait_for_text("state", "the server cannot be reached");
    for redraw in
        ["$('filter').oninput()", "dispatchEvent(new Event('resize'))", "location.hash = 'topics'; navigate()"]
    {
        assert_eq!(
            browser.evaluate(&format!("{redraw}; $('state').className === 'stale' && {IS_DIMMED}")),
            true,
            "{redraw}"
        );
    }

    let (_server, new_link) = serve(root.path(), &address.to_string());
    browser.wait_for_text("entry", "The server has restarted");
    browser.wait_for_text("entry", "Open the latest link, or paste it here.");
    browser.screenshot("restarted");
    browser.type_into("token", &link);
    browser.press_enter();
    browser.wait_for_text("entry", "from before a restart");
    browser.type_into("token", &new_link);
    browser.press_enter();
    browser.wait_for(IS_CURRENT);
    browser.assert_no_errors();
}

#[test]
fn the_cached_overview_of_a_store_that_hangs_is_stale() {
    let Some(mut browser) = Browser::start() else { return };
    let server = TestServer::new();
    let gate = Arc::new(Mutex::new(()));
    let is_waiting = Arc::new(AtomicBool::new(false));
    let (own_gate, own_flag) = (gate.clone(), is_waiting.clone());
    let service = AdminService::new(server.store.clone(), None, Schedule::default()).with_consumers(move || {
        own_flag.store(own_gate.try_lock().is_err(), Ordering::SeqCst);
        drop(own_gate.lock());
        Vec::new()
    });
    let token = Token::random().expect("a token");
    let access = Access::parse(&token.line("ann", Role::Reader), Budget::default()).expect("access");
    let address = server.also(HttpApi::open(service, access).expect("an HTTP API").router());
    assert_eq!(get(address, "/overview", token.reveal()).status, 200);

    // Another viewer's request hangs, so the server answers the browser at once from its cache.
    let closed = gate.lock().expect("a lock");
    let request = format!("GET /overview HTTP/1.1\r\nhost: here\r\nauthorization: Bearer {}\r\n\r\n", token.reveal());
    let mut viewer = std::net::TcpStream::connect(address).expect("a connection");
    until(|| {
        std::io::Write::write_all(&mut viewer, request.as_bytes()).expect("sent");
        std::thread::sleep(std::time::Duration::from_millis(200));
        is_waiting.load(Ordering::SeqCst)
    });
    browser.navigate(&format!("http://{address}/#token={}", token.reveal()));
    browser.wait_for_text("topics", "orders");
    browser.wait_for_text("state", "the server sends no new data");
    drop(closed);
    browser.wait_for(IS_CURRENT);
    browser.assert_no_errors();
}

#[test]
fn a_token_that_cannot_be_sent_leaves_the_form_with_a_message() {
    let Some(mut browser) = Browser::start() else { return };
    let server = TestServer::new();
    browser.navigate(&format!("http://{}/#token=abc%E2%80%A6", server.address));
    browser.wait_for_text("entry", "it contains “…”");
    browser.type_into("token", "abc\u{200b}");
    browser.press_enter();
    browser.wait_for_text("entry", r"it contains “\xe2\x80\x8b”");
    browser.evaluate("sessionStorage.setItem('strandline', 'abc…')");
    browser.navigate("about:blank");
    browser.navigate(&format!("http://{}/", server.address));
    browser.wait_for_text("entry", "it contains “…”");
    browser.type_into("token", &format!(" {} ", server.reader));
    browser.press_enter();
    browser.wait_for_text("topics", "orders");
    browser.wait_for_text("account", "Read-only");

    server.api.take_tokens(Access::default());
    browser.wait_for_text("entry", "Your token was revoked.");
    browser.assert_no_errors();
}

#[test]
fn signing_out_leaves_neither_the_token_nor_any_data() {
    let served = Served::new(1);
    served.topic("confidential", 1, 1);
    let Some(mut browser) = served.page("") else { return };
    browser.wait_for_text("topics", "confidential");
    for (page, id) in [("audit", "audit"), ("topic=confidential", "subject")] {
        browser.evaluate(&format!("location.hash = '{page}'"));
        browser.wait_for_text(id, "confidential");
    }
    browser.activate("$('unbind')");
    browser.wait_for_text("editor", "Afterwards");
    browser.press_escape();
    browser.activate("$('sign-out')");
    browser.wait_for_text("state", "Signed out");
    let left = "sessionStorage.length + $('token').value + /confidential|100 MiB/.test($('all').textContent + $('editor').textContent)";
    assert_eq!(browser.evaluate(left), "0false");
    browser.navigate("about:blank");
    browser.navigate(&format!("http://{}/", served.address));
    browser.wait_for_text("entry", "Sign in");
    browser.assert_no_errors();
}

#[test]
fn a_change_whose_response_is_lost_is_not_reported_as_refused() {
    let served = Served::new(1);
    let Some(mut editor) = served.editor("logs") else { return };
    editor.delay("PUT");
    editor.set(AGE, "90 d");
    editor.0.click("#save");
    editor.0.wait_for("release");
    served.node.clone().close().expect("closed");
    editor.0.evaluate("release()");
    editor.wait_for_text("The change may or may not have been made");
    editor.0.wait_for_state("stale");
    editor.0.assert_no_errors();
}
