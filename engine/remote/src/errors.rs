//! Turns the client's errors into short messages without secrets.

use crate::bucket::Target;
use object_store::Error;
use std::io::ErrorKind;
use strandline::remote::RemoteError;
use strandline::remote::RemoteErrorKind::{Conflict, Full, Invalid, NotFound, Unavailable};

const CAUSE_CHARS_MAX: usize = 200;

pub(crate) fn explain(url: &str, target: &Target, error: &Error) -> RemoteError {
    let text = error.to_string();
    // The rest of a response may repeat the request's signature and token.
    let code = text.split_once("<Code>").and_then(|(_, rest)| rest.split_once('<')).map(|(code, _)| code);
    let code = code.filter(|code| code.bytes().all(|byte| byte.is_ascii_alphanumeric()));
    let root = std::iter::successors(Some(error as &(dyn std::error::Error + 'static)), |error| error.source()).last();
    let os_error = root.and_then(|root| root.downcast_ref::<std::io::Error>()).map(std::io::Error::kind);
    let is_full = matches!(os_error, Some(ErrorKind::StorageFull | ErrorKind::QuotaExceeded))
        || code.is_some_and(|code| code.ends_with("QuotaExceeded") || code.ends_with("StorageFull"))
        || text.contains("507 Insufficient Storage");
    let root = root.map(ToString::to_string).unwrap_or_default();
    let mut cause = code.map_or_else(|| root.split(['<', '\n']).next().unwrap_or_default().to_owned(), str::to_owned);
    target.secrets.iter().for_each(|secret| cause = cause.replace(secret, "***"));
    let cause: String = cause.chars().filter(|char| !char.is_control()).take(CAUSE_CHARS_MAX).collect();
    let (kind, advice) = match (code, error) {
        (Some("NoSuchBucket"), _) => (Invalid, "the bucket does not exist"),
        (Some("InvalidAccessKeyId"), _) => (Invalid, "AWS_ACCESS_KEY_ID is unknown"),
        (Some("SignatureDoesNotMatch"), _) => (Invalid, "AWS_SECRET_ACCESS_KEY is wrong"),
        _ if is_full => (Full, "the bucket is full"),
        (Some("InvalidObjectState"), _) => {
            (Invalid, "the object is archived: restore it, and remove the lifecycle rule")
        }
        _ if code == Some("InvalidRange") || text.contains("range was invalid") => {
            (NotFound, "the object is too short")
        }
        (Some("ExpiredToken" | "TokenRefreshRequired"), _) => (Invalid, "AWS_SESSION_TOKEN has expired"),
        (Some("InvalidToken" | "InvalidTokenId"), _) => (Invalid, "AWS_SESSION_TOKEN is not valid"),
        (Some("AuthorizationHeaderMalformed" | "PermanentRedirect"), _) => (Invalid, "check AWS_REGION"),
        (Some("InvalidBucketName"), _) => (Invalid, "the request was rejected"),
        (Some("AccessDenied"), _) | (_, Error::PermissionDenied { .. } | Error::Unauthenticated { .. }) => {
            (Invalid, "the credentials need to get, put, delete and list under the prefix")
        }
        (_, Error::NotFound { .. }) => (NotFound, "no such object"),
        (_, Error::AlreadyExists { .. } | Error::Precondition { .. }) => (Conflict, "another writer has changed it"),
        _ if text.contains("AWS_REGION") || text.contains("redirect") => (Invalid, "check AWS_REGION"),
        _ => (Unavailable, "the request failed"),
    };
    RemoteError::new(kind, format!("{}: {advice} ({cause})", location(url, target)))
}

pub(crate) fn location(url: &str, target: &Target) -> String {
    target.endpoint.as_ref().map_or(url.to_owned(), |endpoint| format!("{url} at {endpoint}"))
}
