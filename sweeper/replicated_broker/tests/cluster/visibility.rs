//! What an operator sees of a fault.

use crate::harness::cluster::Cluster;
use crate::{fail, succeed};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, SystemTime};

/// Starts a cluster whose first member serves HTTP, and returns that address.
fn with_http(count: usize) -> (Cluster, String) {
    let mut cluster = Cluster::stopped(count);
    let address = cluster.reserve_port();
    cluster.commands[0].1 = vec!["--http".to_owned(), address.clone()];
    (cluster.started(), address)
}

/// The whole response of the first member, or nothing while it starts.
fn get(cluster: &Cluster, address: &str, path: &str) -> String {
    let log = cluster.log(0);
    let token = log.rsplit("#token=").next().and_then(|rest| rest.lines().next()).unwrap_or_default();
    let mut response = String::new();
    if let Ok(mut stream) = TcpStream::connect(address) {
        let request = format!("GET {path} HTTP/1.0\r\nHost: {address}\r\nAuthorization: Bearer {token}\r\n\r\n");
        _ = stream.write_all(request.as_bytes()).and_then(|()| stream.read_to_string(&mut response));
    }
    response
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_health_and_metrics_show_each_member_that_is_down() {
    let (mut cluster, address) = with_http(3);
    succeed(&cluster, "create t");
    let whole: serde_json::Value = serde_json::from_str(&succeed(&cluster, "status --wait 100")).expect("JSON");
    assert_eq!(whole["cluster"]["placements"]["default"]["in_sync"], serde_json::json!(["a", "b", "c"]));
    assert!(whole["node"].is_u64() && whole["members"]["a"].is_u64() && whole["topics"]["t"]["partitions"] == 1);
    assert!(get(&cluster, &address, "/").contains("<html"));
    cluster.until("it is healthy", async |cluster| get(cluster, &address, "/health").contains(" 200 ")).await;

    cluster.kill(2);
    succeed(&cluster, "produce t v");
    assert!(succeed(&cluster, "status").contains("do not respond: c."));
    assert!(fail(&cluster, "status --wait 1").contains("lack copies: default."));
    let shows = |metrics: String, lines: &[&str]| lines.iter().all(|line| metrics.lines().any(|own| own == *line));
    let degraded =
        ["strandline_cluster_quorum 1", "strandline_cluster_members_down 1", "strandline_cluster_copies_missing 1"];
    cluster.until("the metrics show it", async |cluster| shows(get(cluster, &address, "/metrics"), &degraded)).await;

    cluster.kill(1);
    assert!(fail(&cluster, "status").contains(r#""health": "outage""#));
    let outage = ["strandline_cluster_quorum 0", "strandline_cluster_groups_unavailable 1"];
    cluster.until("the metrics show it", async |cluster| shows(get(cluster, &address, "/metrics"), &outage)).await;
    let is_critical = |health: String| health.contains(" 503 ") && health.contains("cluster_no_quorum");
    cluster.until("it is unhealthy", async |cluster| is_critical(get(cluster, &address, "/health"))).await;

    // Alone, it never gets its roles back.
    cluster.kill(0);
    cluster.start(0);
    cluster.until("it is a problem", async |cluster| get(cluster, &address, "/health").contains("roles_missing")).await;
    cluster.until("it is logged", async |cluster| cluster.log(0).contains("not been given their roles")).await;
    cluster.start(1);
    cluster.start(2);
    cluster.until("it is over", async |cluster| !get(cluster, &address, "/health").contains("roles_missing")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_that_expires_soon_is_a_problem_until_it_is_renewed() {
    let (mut cluster, address) = with_http(1);
    cluster.settle().await;
    let tls = cluster.place.path().join("tls");
    let mut parameters = CertificateParams::default();
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(parameters, KeyPair::generate().expect("a key")).expect("signed");
    let key = KeyPair::generate().expect("a key");
    let mut parameters = CertificateParams::new(["a".to_owned()]).expect("valid");
    parameters.not_after = (SystemTime::now() + Duration::from_secs(3 * 86_400)).into();
    let authorities = std::fs::read_to_string(tls.join("ca.pem")).expect("read") + &authority.pem();
    let certificate = parameters.signed_by(&key, &authority).expect("signed").pem();
    for (file, text) in [("ca.pem", authorities), ("a.key", key.serialize_pem()), ("a.pem", certificate)] {
        std::fs::write(tls.join(file), text).expect("written");
    }
    let is_reported = |cluster: &Cluster| get(cluster, &address, "/health").contains("certificate_expiring");
    cluster.until("it is a problem", async |cluster| is_reported(cluster) && cluster.log(0).contains("expires")).await;
    cluster.until("status has it", async |cluster| succeed(cluster, "status").contains("certificate_expiring")).await;

    let renewed = ["a".to_owned()];
    assert!(strandline_cluster::add_certificates(&tls, &renewed).is_err());
    std::fs::remove_file(tls.join("a.pem")).expect("removed");
    strandline_cluster::add_certificates(&tls, &renewed).expect("added");
    cluster.until("it is over", async |cluster| !is_reported(cluster)).await;
    succeed(&cluster, "create t");
}
