//! The `Bucket` contract and the error messages, for a directory and for MinIO.

use futures_util::TryStreamExt;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;
use strandline::pending::block_on;
use strandline::remote::{Bucket, Condition, RemoteErrorKind as Kind};
use strandline_remote::Remote;
use strandline_testkit::minio::{BUCKET, KEY_ID, Minio, SECRET};

fn check_contract(bucket: &dyn Bucket) {
    let put = |key, bytes: &[u8], condition| {
        block_on(bucket.put(key, bytes.to_vec().into(), condition)).map_err(|error| error.kind)
    };
    let get = |key, range| block_on(bucket.get(key, range)).map_err(|error| error.kind);
    assert_eq!(get("owner", None), Err(Kind::NotFound));
    assert_eq!([b"a", b"b"].map(|bytes| put("owner", bytes, Condition::Absent)), [Ok(()), Err(Kind::Conflict)]);
    let first = Condition::Version(get("owner", None).expect("an object").version);
    assert_eq!([b"c", b"d"].map(|bytes| put("owner", bytes, first.clone())), [Ok(()), Err(Kind::Conflict)]);
    for key in ["d/1/x", "d/2", "dd/3"] {
        put(key, b"0123456789", Condition::Always).expect("a write");
    }
    assert_eq!(get("d/2", Some(2..5)).expect("a range").bytes, b"234");
    assert_eq!(block_on(bucket.get_into("d/2", 7..10, Vec::with_capacity(3))).expect("a range").bytes, b"789");
    block_on(bucket.delete(vec!["d/2".to_owned(), "d/absent".to_owned()])).expect("a deletion");
    let listed: Vec<_> =
        block_on(bucket.list("d").map_ok(|object| (object.key, object.bytes)).try_collect()).expect("a listing");
    assert_eq!(listed, [("d/1/x".to_owned(), 10)]);
}

#[test]
fn a_directory_keeps_the_contract() {
    let directory = tempfile::tempdir().expect("a directory");
    check_contract(&*Remote::new(format!("file://{}", directory.path().display())).connect().expect("a bucket"));
}

#[test]
fn minio_keeps_the_contract_and_its_failures_are_named() {
    let Some(minio) = Minio::start(&std::env::temp_dir()) else { return };
    let remote = |bucket, key_id, secret| {
        Remote::new(format!("s3://{bucket}/a/b")).endpoint(&minio.endpoint).credentials(key_id, secret)
    };
    check_contract(&*remote(BUCKET, KEY_ID, SECRET).connect().expect("a bucket"));
    let check = |remote: Remote, kind, words: &str| {
        let error = block_on(remote.connect().expect("a bucket").get("owner", None)).expect_err(words);
        assert!(
            error.kind == kind && error.message.contains(words) && error.message.contains(&minio.endpoint),
            "{error:?}"
        );
        assert!(!error.message.contains("secret"), "{error}");
    };
    check(remote("missing", KEY_ID, SECRET), Kind::Invalid, "the bucket does not exist");
    check(remote(BUCKET, "other", SECRET), Kind::Invalid, "AWS_ACCESS_KEY_ID");
    check(remote(BUCKET, KEY_ID, "wrongsecret"), Kind::Invalid, "AWS_SECRET_ACCESS_KEY");
    minio.freeze(true);
    check(remote(BUCKET, KEY_ID, SECRET).timeout(Duration::from_millis(300)), Kind::Unavailable, "remote.timeout");
}

#[test]
fn bad_settings_are_named_without_their_secrets() {
    for (url, endpoint, words) in [
        ("http://127.0.0.1/bucket", "http://127.0.0.1:1", "use s3://BUCKET/PREFIX"),
        ("s3://key:secret@bucket/a", "http://127.0.0.1:1", "must not hold credentials"),
        ("s3://bucket/a?token=secret", "http://127.0.0.1:1", "must not hold credentials"),
        ("s3://bucket/a", "http://key:secret@127.0.0.1:1", "remote.endpoint"),
        ("s3://bucket/a//b", "http://127.0.0.1:1", "prefix"),
        ("file:///no/such/directory", "http://127.0.0.1:1", "create or mount"),
    ] {
        let remote = Remote::new(url).endpoint(endpoint).credentials(KEY_ID, SECRET);
        let message = format!("{} {remote:?}", remote.connect().expect_err(url));
        assert!(message.contains(words) && !message.contains("secret"), "{message}");
    }
}

#[test]
fn a_directory_is_private_and_loses_the_staging_files_of_a_killed_writer() {
    use std::os::unix::fs::MetadataExt;
    let directory = tempfile::tempdir().expect("a directory");
    let path = |name: &str| directory.path().join(name);
    let names = ["segments/a/0000#1", "catalog/ab.cd#2", "owner#1", "notes#1"];
    for name in names {
        std::fs::create_dir_all(path(name).parent().expect("a parent"))
            .and_then(|()| std::fs::write(path(name), "x"))
            .expect("a file");
    }
    let bucket = Remote::new(format!("file://{}", directory.path().display())).connect().expect("a bucket");
    block_on(bucket.put("segments/b/0000", "x".into(), Condition::Always)).expect("a write");
    assert_eq!(names.map(|name| path(name).exists()), [false, false, false, true]);
    assert_eq!(
        ["segments/b", "segments/b/0000"].map(|name| path(name).metadata().expect("it exists").mode() & 0o777),
        [0o700, 0o600]
    );
    assert_eq!(block_on(bucket.get("segments/b/0000", Some(5..9))).map_err(|error| error.kind), Err(Kind::NotFound));
}

#[test]
fn blocking_on_many_requests_inside_tokio_completes() {
    let directory = tempfile::tempdir().expect("a directory");
    let bucket = Remote::new(format!("file://{}", directory.path().display())).connect().expect("a bucket");
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        runtime.block_on(async { sender.send((0..300).all(|_| block_on(bucket.get("owner", None)).is_err())) })
    });
    assert_eq!(receiver.recv_timeout(Duration::from_secs(60)), Ok(true));
}

/// A status that makes [`mock`] reset the connection.
const RESET: u16 = 0;

/// Answers each request on loopback with the status and error code that `respond` returns for its headers.
fn mock(respond: fn(&str) -> (u16, &'static str)) -> Remote {
    use std::io::{BufRead, BufReader, Read, Write};
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let endpoint = format!("http://{}", listener.local_addr().expect("an address"));
    let serve = move |stream: std::net::TcpStream| {
        let mut reader = BufReader::new(&stream);
        let mut headers = String::new();
        while reader.read_line(&mut headers)? > 2 {}
        let length = headers.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        std::io::copy(&mut reader.take(length.unwrap_or(0)), &mut std::io::sink())?;
        let (status, code) = respond(&headers);
        if status == RESET {
            return Ok(rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO))?);
        }
        write!(
            &stream,
            "HTTP/1.1 {status} X\r\nETag: \"1\"\r\nConnection: close\r\n\r\n<Error><Code>{code}</Code></Error>"
        )
    };
    std::thread::spawn(move || {
        listener.incoming().flatten().for_each(|stream| drop(std::thread::spawn(move || serve(stream))))
    });
    Remote::new("s3://bucket").endpoint(endpoint).credentials(KEY_ID, SECRET)
}

#[test]
fn uploads_carry_a_checksum_and_get_more_time_on_a_slow_link() {
    let remote = mock(|headers| {
        std::thread::sleep(Duration::from_millis(500));
        (if headers.contains("x-amz-checksum-sha256") { 200 } else { 400 }, "InvalidRequest")
    });
    let bucket = remote.timeout(Duration::from_millis(300)).connect().expect("a bucket");
    assert!((0..50).any(|_| block_on(bucket.put("part", vec![0; 1 << 20].into(), Condition::Always)).is_ok()));
}

#[test]
fn refusals_are_named_and_a_reload_reads_new_credentials() {
    let remote = mock(|headers| match headers {
        _ if headers.contains("old-token") => (400, "ExpiredToken"),
        _ if headers.starts_with("GET") => (403, "InvalidObjectState"),
        _ => (400, "XMinioAdminBucketQuotaExceeded"),
    });
    let file = tempfile::NamedTempFile::new().expect("a file");
    let write = |rest: &str| {
        std::fs::write(&file, format!("[default]\naws_access_key_id = {KEY_ID}\n{rest}")).expect("a write")
    };
    write("AWS_SECRET_ACCESS_KEY=dummysecret\nAWS_SESSION_TOKEN=old-token");
    let bucket = remote.credentials_file(file.path()).connect().expect("a bucket");
    let refusal = || block_on(bucket.get("part", None)).expect_err("a refusal");
    write("");
    assert!(bucket.reload().is_err() && refusal().message.contains("has expired"));
    write("AWS_SECRET_ACCESS_KEY=dummysecret\n[other]\nAWS_SESSION_TOKEN=old-token");
    bucket.reload().expect("a reload");
    assert!(refusal().kind == Kind::Invalid && refusal().message.contains("archived"));
    assert_eq!(
        block_on(bucket.put("part", "x".into(), Condition::Always)).map_err(|error| error.kind),
        Err(Kind::Full)
    );
}

#[test]
fn conditional_writes_and_deletions_are_retried_after_a_reset_or_a_timeout() {
    static REQUESTS: AtomicU32 = AtomicU32::new(0);
    let remote = mock(|_| match REQUESTS.fetch_add(1, Relaxed) {
        0 | 2 | 4 => (RESET, ""),
        6 => {
            std::thread::sleep(Duration::from_secs(6));
            (RESET, "")
        }
        _ => (403, "AccessDenied"),
    });
    let bucket = remote.timeout(Duration::from_secs(6)).connect().expect("a bucket");
    let results = [
        block_on(bucket.put("owner", "x".into(), Condition::Absent)),
        block_on(bucket.put("owner", "x".into(), Condition::Version("1".to_owned()))),
        block_on(bucket.delete(vec!["part".to_owned()])),
        block_on(bucket.put("owner", "x".into(), Condition::Absent)),
    ];
    assert!(results.iter().all(|result| format!("{result:?}").contains("AccessDenied")), "{results:?}");

    let bucket = mock(|_| (RESET, "")).connect().expect("a bucket");
    let error = block_on(bucket.put("owner", "x".into(), Condition::Absent)).expect_err("retries are limited");
    assert!(error.kind == Kind::Unavailable && error.message.contains("reset"), "{error}");
}
