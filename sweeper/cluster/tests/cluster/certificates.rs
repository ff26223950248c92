//! What a certificate allows, and how its files are read.

use crate::members::{CONNECTIONS_MAX, Members, kind, until};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use std::io::{Read, Write};
use std::time::Duration;
use strandline_cluster::{
    Client, Cluster, ErrorKind, Limits, Tls, TopicConfig, add_certificates, generate_certificates,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_operator_changes_the_cluster_and_a_service_learns_its_caller() {
    let members = Members::start().await;
    members
        .client("client")
        .create_topic("jobs", &TopicConfig::new(1).with_groups(["workers"]))
        .await
        .expect("created");
    for name in ["producer", "a"] {
        let mut client = members.client(name);
        let refusals = [
            kind(client.remove_member("c").await),
            kind(client.add_member(&"d=127.0.0.1:1".parse().expect("valid")).await),
            kind(client.set_copies("jobs", 2).await),
            kind(client.create_topic("other", &TopicConfig::new(1)).await),
            kind(client.set_limits("jobs", Limits::default()).await),
            kind(client.set_groups("jobs", &["other"]).await),
            kind(client.set_partitions("jobs", 2).await),
            kind(client.accept_loss().await),
        ];
        assert_eq!(refusals, [Some(ErrorKind::Invalid); 8]);
        let status = client.status().await.expect("any client may read it");
        assert!(status.members.len() == 3 && status.topics.len() == 1 && status.placements["jobs"].copies == 3);
        assert_eq!(client.call::<String>(&"").await.expect("served"), name);
    }
    members.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_at_the_limit_on_connections_keep_no_operator_out() {
    let members = Members::start().await;
    let client = |name| Client::new(&members.addresses[..1], &members.tls(name), Duration::ZERO);
    let mut served = Vec::new();
    for _ in 0..CONNECTIONS_MAX {
        served.push(client("producer"));
        served.last_mut().expect("it was added").call_given::<String>(&"").await.expect("served");
    }
    let error = client("producer").call_given::<String>(&"").await.expect_err("it is at its limit");
    assert!(error.kind() == ErrorKind::Unavailable && error.to_string().contains("its limit"), "{error}");
    client("client").call_given::<String>(&"").await.expect("it is an operator");
    served.pop();
    until(async || client("producer").call_given::<String>(&"").await.is_ok()).await;
    members.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_client_reaches_a_member_of_a_new_authority() {
    let members = Members::start().await;
    let directory = members.place.path().join("tls");
    let mut client = Client::new(&members.addresses[2..], &members.tls("client"), Duration::from_secs(60));
    members.all[2].stop().await.expect("stopped");
    std::fs::remove_file(directory.join("c.pem")).expect("removed");
    add_certificates(&directory, &["c".to_owned()]).expect("issued");
    let again = members.join(members.all[2].store(), "c").await;
    client.call_given::<String>(&"").await.expect("it has read the new ca.pem");
    again.stop().await.expect("stopped");
    members.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_expired_certificate_is_refused_on_an_open_connection_and_on_a_new_one() {
    let members = Members::start().await;
    let directory = members.place.path().join("tls");
    let mut parameters = CertificateParams::default();
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters.distinguished_name.push(DnType::CommonName, "brief");
    let authority = CertifiedIssuer::self_signed(parameters, KeyPair::generate().expect("a key")).expect("signed");
    let authorities = std::fs::read_to_string(directory.join("ca.pem")).expect("read") + &authority.pem();
    std::fs::write(directory.join("ca.pem"), authorities).expect("written");
    let client_for = |lifetime: Duration| {
        let key = KeyPair::generate().expect("a key");
        let mut parameters = CertificateParams::new(["brief".to_owned()]).expect("a name");
        parameters.not_after = (std::time::SystemTime::now() + lifetime).into();
        std::fs::write(directory.join("brief.key"), key.serialize_pem()).expect("written");
        std::fs::write(directory.join("brief.pem"), parameters.signed_by(&key, &authority).expect("signed").pem())
            .expect("written");
        Client::new(&members.addresses[..1], &members.tls("brief"), Duration::ZERO)
    };
    // The member reads the new authority within seconds.
    let mut client = client_for(Duration::ZERO);
    for attempt in 0.. {
        client = client_for(Duration::from_secs(3));
        match client.call_given::<String>(&"").await {
            Ok(_) => break,
            Err(error) => assert!(attempt < 600, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    tokio::time::sleep(Duration::from_secs(5)).await;
    for connection in ["open", "new"] {
        let error = client.call_given::<String>(&"").await.expect_err(connection).to_string();
        assert!(error.to_lowercase().contains("expired"), "{error}");
    }
    members.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_whose_handshake_has_failed_can_finish_its_request_and_read_the_alert() {
    const ALERT: u8 = 21;
    let members = Members::start().await;
    let mut stream = std::net::TcpStream::connect(members.addresses[0].endpoint()).expect("connected");
    stream.write_all(b"no handshake").expect("sent");
    stream.peek(&mut [0]).expect("it has responded");
    for _ in 0..3 {
        stream.write_all(b"more").expect("the connection is not reset");
        std::thread::sleep(Duration::from_millis(5));
    }
    let mut response = Vec::new();
    stream.read_to_end(&mut response).expect("it ends without a reset");
    assert_eq!(response.first(), Some(&ALERT));
    members.stop().await;
}

#[tokio::test]
async fn a_file_is_read_as_editors_save_it_or_else_is_named() {
    let place = tempfile::tempdir().expect("a directory");
    let directory = place.path().join("tls");
    generate_certificates(&directory, &["a".to_owned(), "b".to_owned()]).expect("generated");
    for name in ["ca.pem", "a.pem", "a.key"] {
        let text = std::fs::read_to_string(directory.join(name)).expect("read");
        std::fs::write(directory.join(name), format!("\u{feff}{}", text.replace('\n', "\r\n"))).expect("written");
    }
    add_certificates(&directory, &["c".to_owned()]).expect("added");
    Tls::load(&directory, "a").expect("loaded");

    let refusal = |name| Tls::load(&directory, name).expect_err("it is invalid").to_string();
    std::fs::copy(directory.join("a.key"), directory.join("b.key")).expect("copied");
    assert!(refusal("b").contains("b.key as the key of"), "{}", refusal("b"));
    std::fs::File::create(directory.join("c.pem")).and_then(|file| file.set_len(8 << 30)).expect("created");
    assert!(refusal("c").contains("c.pem: its size exceeds the limit"), "{}", refusal("c"));

    std::fs::copy(directory.join("a.pem"), directory.join("b.pem")).expect("copied");
    let store = strandline_embed::Strandline::builder(place.path().join("data")).open_async().await.expect("opened");
    let tls = Tls::load(&directory, "b").expect("the key fits");
    let started = Cluster::builder(&store, &["b=127.0.0.1:1".parse().expect("valid")], &tls).start().await;
    assert!(started.is_err_and(|error| error.to_string().contains("b.pem is not for the DNS name b: issue it again")));
}
