//! Issues certificates, for a team without an authority of its own.

use crate::address::{AUTHORITY, parse_name};
use crate::error::of_setup;
use anyhow::{Context, Result, ensure};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use strandline_embed::Error;
use strandline_settings::files::read_text;

/// Creates a directory with a new authority, and a certificate and key for each name. The authority's key is not kept.
///
/// # Errors
///
/// The directory exists, or cannot be written.
pub fn generate_certificates(directory: &Path, names: &[String]) -> Result<(), Error> {
    let created = std::fs::create_dir(directory).with_context(|| format!("cannot create {}", directory.display()));
    created.and_then(|()| issue(directory, names, "")).map_err(of_setup)
}

/// Adds certificates to a directory of [`generate_certificates`]. A further authority signs them, so every member and
/// client needs the new `ca.pem`.
///
/// # Errors
///
/// The directory has no `ca.pem`, or has a certificate with one of the names.
pub fn add_certificates(directory: &Path, names: &[String]) -> Result<(), Error> {
    add(directory, names).map_err(of_setup)
}

fn add(directory: &Path, names: &[String]) -> Result<()> {
    let path = directory.join(format!("{AUTHORITY}.pem"));
    let earlier = read_text(&path).with_context(|| format!("cannot read {}", path.display()))?;
    for name in names {
        let path = directory.join(format!("{}.pem", parse_name(name)?));
        ensure!(!path.exists(), "{} exists: remove it to issue it again", path.display());
    }
    issue(directory, names, &format!("{}\n", earlier.trim_end()))
}

fn issue(directory: &Path, names: &[String], earlier_authorities: &str) -> Result<()> {
    let mut parameters = CertificateParams::default();
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    let number = earlier_authorities.matches("BEGIN CERTIFICATE").count() + 1;
    parameters.distinguished_name.push(DnType::CommonName, format!("{AUTHORITY} {number}"));
    let authority = CertifiedIssuer::self_signed(parameters, KeyPair::generate()?)?;
    replace(directory, &format!("{AUTHORITY}.pem"), 0o644, &(earlier_authorities.to_owned() + &authority.pem()))?;
    for name in names {
        let key = KeyPair::generate()?;
        let mut parameters = CertificateParams::new([name.clone()])?;
        parameters.distinguished_name.push(DnType::CommonName, name);
        replace(directory, &format!("{name}.key"), 0o600, &key.serialize_pem())?;
        replace(directory, &format!("{name}.pem"), 0o644, &parameters.signed_by(&key, &authority)?.pem())?;
    }
    Ok(())
}

/// A running member may read the file at any time, so it is replaced whole.
fn replace(directory: &Path, name: &str, mode: u32, text: &str) -> Result<()> {
    let new = directory.join(format!("{name}.new"));
    let file = File::options().write(true).create(true).truncate(true).mode(mode).open(&new);
    let mut file = file.with_context(|| format!("cannot create {}", new.display()))?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    Ok(std::fs::rename(new, directory.join(name))?)
}
