//! The settings of the bucket.

use crate::error::{Exit, OpsError};
use std::sync::Arc;
use std::time::Duration;
use strandline::remote::Bucket;

/// The error code for these settings.
pub const BAD_REMOTE: &str = "bad_remote";

#[derive(Clone, Debug)]
pub(super) struct RemoteSettings {
    pub url: Option<String>,
    pub endpoint: Option<String>,
    pub credentials_file: Option<std::path::PathBuf>,
    pub instance_role: bool,
    pub timeout: Duration,
}

impl Default for RemoteSettings {
    fn default() -> RemoteSettings {
        RemoteSettings {
            url: None,
            endpoint: None,
            credentials_file: None,
            instance_role: false,
            timeout: Duration::from_secs(60),
        }
    }
}

impl RemoteSettings {
    /// Creates the bucket's client, if a URL is set. Sends no request.
    pub(super) fn connect(&self) -> Result<Option<Arc<dyn Bucket>>, OpsError> {
        let bucket = self.url.as_deref().map(|url| self.bucket(url)).transpose();
        bucket.map_err(|message| OpsError::new(Exit::Usage, BAD_REMOTE, message))
    }

    #[cfg(feature = "remote")]
    fn bucket(&self, url: &str) -> Result<Arc<dyn Bucket>, String> {
        let remote = strandline_remote::Remote::new(url).instance_role(self.instance_role).timeout(self.timeout);
        let remote = self.credentials_file.iter().fold(remote, strandline_remote::Remote::credentials_file);
        self.endpoint.iter().fold(remote, strandline_remote::Remote::endpoint).connect().map_err(|error| error.message)
    }

    #[cfg(not(feature = "remote"))]
    fn bucket(&self, _: &str) -> Result<Arc<dyn Bucket>, String> {
        Err("remote.url is set, but this program was built without the `remote` feature".to_owned())
    }
}
