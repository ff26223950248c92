//! A bucket's location and credentials.

use crate::bucket::{ObjectBucket, Target};
use crate::directory::Directory;
use crate::retry::RetryingConnector;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, RetryConfig};
use std::collections::HashMap;
use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use strandline::format::remote_edit::URL_BYTES_MAX;
use strandline::remote::{Bucket, RemoteError, RemoteErrorKind};

/// The settings of a bucket.
#[derive(Clone, PartialEq, Eq)]
#[must_use]
pub struct Remote {
    url: String,
    endpoint: Option<String>,
    credentials: Option<(String, String)>,
    credentials_file: Option<PathBuf>,
    instance_role: bool,
    pub(crate) timeout: Duration,
}

impl std::fmt::Debug for Remote {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Remote").field("url", &redact(&self.url)).finish_non_exhaustive()
    }
}

impl From<&str> for Remote {
    fn from(url: &str) -> Remote {
        Remote::new(url)
    }
}

impl From<String> for Remote {
    fn from(url: String) -> Remote {
        Remote::new(url)
    }
}

/// Hides the parts of a URL that may hold secrets.
fn redact(url: &str) -> String {
    let (scheme, rest) = url.split_once("://").map_or(("", url), |(scheme, rest)| (scheme, rest));
    let rest = rest.rsplit_once('@').map_or(rest.to_owned(), |(_, rest)| format!("***@{rest}"));
    let rest = rest.split_once('?').map_or(rest.clone(), |(rest, _)| format!("{rest}?***"));
    if scheme.is_empty() { rest } else { format!("{scheme}://{rest}") }
}

impl Remote {
    /// `url` is `s3://bucket/prefix`, or `file:///path` for a directory that exists. S3 also uses the `AWS_*` variables.
    pub fn new(url: impl Into<String>) -> Remote {
        Remote {
            url: url.into(),
            endpoint: None,
            credentials: None,
            credentials_file: None,
            instance_role: false,
            timeout: Duration::from_secs(60),
        }
    }

    /// The address of a server other than AWS, instead of `AWS_ENDPOINT_URL`.
    pub fn endpoint(self, endpoint: impl Into<String>) -> Remote {
        Remote { endpoint: Some(endpoint.into()), ..self }
    }

    /// Keys to use instead of `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`.
    pub fn credentials(self, key_id: impl Into<String>, secret: impl Into<String>) -> Remote {
        Remote { credentials: Some((key_id.into(), secret.into())), ..self }
    }

    /// A file with `NAME=VALUE` lines that replaces the variables `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and
    /// `AWS_SESSION_TOKEN`. The `[default]` profile of an AWS credentials file works too. [`Bucket::reload`] reads it again.
    pub fn credentials_file(self, path: impl Into<PathBuf>) -> Remote {
        Remote { credentials_file: Some(path.into()), ..self }
    }

    /// Without keys, use the role of the instance, container or web identity. Off by default.
    pub fn instance_role(self, is_allowed: bool) -> Remote {
        Remote { instance_role: is_allowed, ..self }
    }

    /// The deadline of a request, with its retries. Default 60 s. Slow uploads get up to 16 times as long.
    pub fn timeout(self, timeout: Duration) -> Remote {
        Remote { timeout, ..self }
    }

    /// Checks the settings and starts the bucket's threads. It sends no request, so it works during an outage.
    ///
    /// # Errors
    /// The URL or the endpoint is invalid, or there are no credentials.
    pub fn connect(&self) -> Result<Arc<dyn Bucket>, RemoteError> {
        let bucket = ObjectBucket::start(self.url.trim_end_matches('/'), self.target()?, self.clone());
        Ok(Arc::new(bucket.map_err(|error| self.invalid(error))?))
    }

    fn invalid(&self, why: impl std::fmt::Display) -> RemoteError {
        RemoteError::new(RemoteErrorKind::Invalid, format!("remote.url {:?}: {why}", redact(&self.url)))
    }

    pub(crate) fn target(&self) -> Result<Target, RemoteError> {
        let url = self.url.trim_end_matches('/');
        let target = match url.split_once("://") {
            _ if url.len() > URL_BYTES_MAX || url.contains(char::is_control) => {
                Err("it is too long or has control characters".to_owned())
            }
            Some(("s3", location)) => self.s3(location),
            Some(("file", path)) if path.starts_with('/') => directory(path),
            _ => Err("use s3://BUCKET/PREFIX or file:///PATH".to_owned()),
        };
        target.map_err(|why| self.invalid(why))
    }

    /// An S3 builder configured from the environment and the credentials.
    fn builder(&self) -> Result<AmazonS3Builder, String> {
        // Object Lock requires a checksum, and the signature needs this one anyway.
        let mut builder = AmazonS3Builder::new().with_checksum_algorithm(Checksum::SHA256);
        for (name, value) in
            std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
        {
            let key = name.starts_with("AWS_").then(|| name.to_ascii_lowercase().parse().ok()).flatten();
            let is_replaced = match key {
                Some(AmazonS3ConfigKey::Token) => self.credentials.is_some() || self.credentials_file.is_some(),
                Some(AmazonS3ConfigKey::ConditionalPut) => true, // Fencing depends on it.
                _ => value.is_empty(),
            };
            builder =
                key.filter(|_| !is_replaced).into_iter().fold(builder, |builder, key| builder.with_config(key, &value));
        }
        if let Some((key_id, secret)) = &self.credentials {
            builder = builder.with_access_key_id(key_id).with_secret_access_key(secret);
        }
        if let Some(path) = &self.credentials_file {
            let keys = read_credentials(path).map_err(|why| format!("remote.credentials_file: {why}"))?;
            builder = keys.into_iter().fold(builder, |builder, (key, value)| builder.with_config(key, value));
        }
        Ok(builder)
    }

    fn s3(&self, location: &str) -> Result<Target, String> {
        if location.contains(['@', '?']) {
            return Err(
                "it must not hold credentials or options; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY".to_owned()
            );
        }
        let (name, prefix) = location.split_once('/').unwrap_or((location, ""));
        if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte)) {
            return Err(format!("{name:?} is not a bucket name; a server's address goes in remote.endpoint"));
        }
        let prefix = Path::parse(prefix).map_err(|_| "the prefix has an empty or invalid part")?;
        let mut builder = self.builder()?;
        let get = |key| builder.get_config_value(&key);
        let keys =
            [AmazonS3ConfigKey::AccessKeyId, AmazonS3ConfigKey::SecretAccessKey, AmazonS3ConfigKey::Token].map(get);
        if keys.iter().take(2).any(Option::is_none) && !self.instance_role {
            return Err(
                "no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or remote.instance_role".to_owned()
            );
        }
        if keys.iter().flatten().any(|key| !key.bytes().all(|byte| byte.is_ascii_graphic())) {
            return Err("a credential has a space, a line break or a character that is not ASCII".to_owned());
        }
        let endpoint =
            self.endpoint.clone().or(get(AmazonS3ConfigKey::S3Endpoint)).or(get(AmazonS3ConfigKey::Endpoint));
        if let Some(endpoint) = &endpoint {
            let is_plain = |url: reqwest::Url| ["http", "https"].contains(&url.scheme()) && url.has_host();
            if !reqwest::Url::parse(endpoint).is_ok_and(is_plain) || endpoint.contains(['@', '?', '#', ' ']) {
                return Err(format!(
                    "remote.endpoint {:?} is invalid: use http://HOST:PORT or https://HOST",
                    redact(endpoint)
                ));
            }
            builder = builder
                .with_config(AmazonS3ConfigKey::S3Endpoint, endpoint)
                .with_allow_http(endpoint.starts_with("http:"));
            // Loading CA certificates fails on a host that has none. A role's credentials may still need TLS.
            if endpoint.starts_with("http:") && !self.instance_role {
                builder = builder.with_config(AmazonS3ConfigKey::Client(ClientConfigKey::NoSystemCertificates), "true");
            }
        }
        // Fails only if the application has already installed a rustls crypto provider.
        #[expect(
            deprecated,
            reason = "ring has no post-quantum key exchange, but the alternative takes minutes to build"
        )]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let builder = builder.with_bucket_name(name).with_http_connector(RetryingConnector).with_retry(RetryConfig {
            max_retries: 3,
            retry_timeout: self.timeout,
            ..RetryConfig::default()
        });
        let build = |attempt: Duration| {
            let timeout = AmazonS3ConfigKey::Client(ClientConfigKey::Timeout);
            let store = builder.clone().with_config(timeout, format!("{}ms", attempt.as_millis())).build();
            store
                .map(|store| Arc::new(PrefixStore::new(store, prefix.clone())))
                .map_err(|error| with_root_cause(&error))
        };
        let secrets = keys.into_iter().skip(1).flatten().collect();
        let upload_store = build(Duration::from_secs(86_400))?;
        Ok(Target { store: build(self.timeout / 2)?, upload_store, directory: None, endpoint, secrets })
    }
}

fn read_credentials(path: &std::path::Path) -> std::io::Result<HashMap<AmazonS3ConfigKey, String>> {
    use AmazonS3ConfigKey::{AccessKeyId, SecretAccessKey, Token};
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(1 << 20).read_to_end(&mut bytes)?;
    let mut keys = HashMap::new();
    let mut is_default = true;
    for line in strandline::text::decode(&bytes).unwrap_or_default().lines().map(str::trim) {
        if line.starts_with('[') {
            is_default = line == "[default]";
        } else if let Some((name, value)) = line.trim_start_matches("export ").split_once('=').filter(|_| is_default)
            && let Ok(key @ (AccessKeyId | SecretAccessKey | Token)) = name.trim().to_ascii_lowercase().parse()
        {
            keys.insert(key, value.trim().trim_matches(['"', '\'']).to_owned());
        }
    }
    keys.retain(|_, value| !value.is_empty());
    if !keys.contains_key(&AccessKeyId) || !keys.contains_key(&SecretAccessKey) {
        return Err(std::io::Error::other("it must set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"));
    }
    Ok(keys)
}

/// The directory is never created, since a missing one may be a file system that is not mounted.
fn directory(path: &str) -> Result<Target, String> {
    match std::fs::metadata(path) {
        Ok(metadata) if metadata.is_dir() => {}
        Ok(_) => return Err("it is not a directory".to_owned()),
        Err(error) => return Err(format!("{error}; create or mount the directory")),
    }
    let store = LocalFileSystem::new_with_prefix(path).map_err(|error| error.to_string())?;
    let store = Arc::new(store.with_fsync(true).with_automatic_cleanup(true));
    Ok(Target {
        upload_store: store.clone(),
        store,
        directory: Some(Arc::new(Directory::new(path.into()))),
        endpoint: None,
        secrets: Vec::new(),
    })
}

/// The HTTP client only says "builder error" if the host has no CA certificates.
fn with_root_cause(error: &dyn std::error::Error) -> String {
    let cause = std::iter::successors(error.source(), |error| error.source()).last().map(ToString::to_string);
    let cause = cause.filter(|cause| !error.to_string().contains(cause));
    cause.map_or(error.to_string(), |cause| format!("{error}: {cause}"))
}
