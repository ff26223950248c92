//! Decodes admin requests, passes them to the admin service, and encodes its responses.

use super::wire::{BadFrame, Reader, Writer};
use serde_json::Value;
use strandline::policy::FieldValue;
use strandline_ops::error::{Exit, OpsError};
use strandline_ops::request::AdminRequest;
use strandline_ops::service::AdminService;
use strandline_ops::wire::{Applied, Policies, TopicPolicy};

/// The keys that identify the requests.
const DEFINE: u16 = 17;
const DELETE: u16 = 18;
const LIST: u16 = 19;
const BIND: u16 = 20;
const GET: u16 = 21;

fn bad_frame(error: &impl ToString) -> OpsError {
    OpsError::new(Exit::Usage, "bad_frame", error.to_string())
}

/// The optional last byte of a policy change.
fn force(body: &mut Reader<'_>) -> Result<bool, BadFrame> {
    Ok(!body.0.is_empty() && body.u8()? != 0)
}

/// Decodes an admin request from its key and body.
///
/// # Errors
/// [`BadFrame`].
pub fn decode_request(key: u16, body: &[u8]) -> Result<AdminRequest, BadFrame> {
    let mut body = Reader(body);
    let request = match key {
        DEFINE => AdminRequest::DefinePolicy { name: body.text()?, fields: body.fields()?, force: force(&mut body)? },
        DELETE => AdminRequest::DeletePolicy { name: body.text()?, force: body.u8()? != 0 },
        LIST => AdminRequest::Policies {},
        BIND => match (body.text()?, body.optional()?) {
            (topic, Some(policy)) => AdminRequest::BindPolicy { topic, policy, force: force(&mut body)? },
            (topic, None) => AdminRequest::UnbindPolicy { topic, force: force(&mut body)? },
        },
        GET => AdminRequest::TopicPolicy { topic: body.text()? },
        _ => return Err(BadFrame),
    };
    body.end()?;
    Ok(request)
}

/// Executes a request and returns the body of its response. Blocks.
pub(super) fn handle(service: &AdminService, key: u16, body: &[u8], actor: &str) -> Result<Writer, OpsError> {
    let response = service.respond(decode_request(key, body).map_err(|error| bad_frame(&error))?, actor)?;
    let mut out = Writer::default();
    match key {
        LIST => list(&mut out, response)?,
        GET => get(service, &mut out, response)?,
        _ => {}
    }
    Ok(out)
}

fn list(out: &mut Writer, response: Value) -> Result<(), OpsError> {
    let mut all: Policies = serde_json::from_value(response).map_err(|error| bad_frame(&error))?;
    // Omit policies that are bound to a topic but not defined.
    all.policies.retain(|_, policy| !policy.undefined);
    out.bytes(&(all.policies.len() as u32).to_be_bytes());
    for (name, policy) in &all.policies {
        out.text(Some(name));
        out.fields(&policy.fields);
    }
    Ok(())
}

fn get(service: &AdminService, out: &mut Writer, response: Value) -> Result<(), OpsError> {
    let described: TopicPolicy = serde_json::from_value(response).map_err(|error| bad_frame(&error))?;
    let definitions = &service.node().policies()?.definitions;
    let definition =
        described.policy.as_deref().and_then(|name| definitions.get(name)).filter(|_| !described.undefined);
    let resolution = match &described.policy {
        None => 0,
        Some(_) if described.undefined => 2,
        Some(_) => 1,
    };
    out.text(Some(&described.topic));
    out.text(described.policy.as_deref());
    out.bytes(&[resolution, definition.is_some().into()]);
    out.fields(&definition.map(Into::into).unwrap_or_default());
    out.bytes(&(described.fields.len() as u16).to_be_bytes());
    for field in described.fields {
        out.text(Some(&field.field));
        out.value(&match field.value {
            None => FieldValue::Off,
            Some(Applied::Number(number)) => FieldValue::Number(number),
            Some(Applied::Text(text)) => FieldValue::Text(text),
        });
        let origin = ["global", "policy", "unresolved_backstop"].iter().position(|origin| *origin == field.origin);
        out.bytes(&[origin.map_or(0, |origin| origin as u8)]);
    }
    Ok(())
}
