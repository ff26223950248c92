//! The `Bucket` contract and the error messages, for a directory and for MinIO.

use futures_util::TryStreamExt;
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
