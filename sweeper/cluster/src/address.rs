//! The names and addresses of members.

use crate::error::invalid;
use rustls::pki_types::ServerName;
use std::fmt;
use std::str::FromStr;
use strandline_embed::Error;

/// The name of the certificate authority's file, which no member can have.
pub(crate) const AUTHORITY: &str = "ca";
const ENDPOINT_BYTES_MAX: usize = 260;

/// A member's name and where it listens, as `NAME=HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub(crate) name: String,
    pub(crate) endpoint: String,
}

impl Address {
    /// The member's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Where it listens, as `HOST:PORT`.
    #[must_use]
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name, self.endpoint)
    }
}

impl FromStr for Address {
    type Err = Error;

    fn from_str(text: &str) -> Result<Address, Error> {
        let (name, endpoint) = text.split_once('=').ok_or_else(|| invalid("expected NAME=HOST:PORT"))?;
        let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"=,;/".contains(&byte);
        if endpoint.len() > ENDPOINT_BYTES_MAX || !endpoint.bytes().all(is_allowed) {
            return Err(invalid("expected one NAME=HOST:PORT, with only commas between members"));
        }
        let has_port = |(host, port): (&str, &str)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0);
        if !endpoint.rsplit_once(':').is_some_and(has_port) {
            return Err(invalid("expected NAME=HOST:PORT"));
        }
        Ok(Address { name: parse_name(name)?, endpoint: endpoint.to_owned() })
    }
}

/// Checks the name of a member or client, which serves as a file name and as the DNS name of its certificate.
///
/// # Errors
///
/// It is not such a name.
pub fn parse_name(name: &str) -> Result<String, Error> {
    let is_label = name.len() <= 20 && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    if !is_label || name == AUTHORITY || !matches!(ServerName::try_from(name), Ok(ServerName::DnsName(_))) {
        return Err(invalid(format!(
            "a name has up to 20 lowercase letters, digits and inner hyphens, and is neither a number nor {AUTHORITY:?}"
        )));
    }
    Ok(name.to_owned())
}
