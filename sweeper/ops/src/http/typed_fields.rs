//! Reads the fields of a form, and reports an invalid one apart from its name, so that the form can use its own label.

use super::refusal::HttpError;
use crate::error::{Exit, OpsError};
use crate::service::{AdminService, read_field};
use crate::text::exact_duration;
use strandline::policy::{FieldError, FieldValue};
use strandline::{Fields, PolicyError};

/// Adds the `typed` fields, which are parsed as the CLI parses them.
pub(super) fn with_typed(mut fields: Fields, typed: &Fields) -> Result<Fields, HttpError> {
    for (name, value) in typed.iter() {
        let parsed = match value {
            FieldValue::Text(text) => read_field(name, text),
            other => Err(format!("{other} is not a string: send it in `fields`, and not in `typed`")),
        };
        let refuse = |reason: String| {
            let error = OpsError::new(Exit::Usage, "bad_policy_field", format!("policy field {name}: {reason}"));
            HttpError::from(error).about_field(name, reason)
        };
        fields = fields.with(name, parsed.map_err(refuse)?);
    }
    Ok(fields)
}

/// Runs the checks that the store makes of a definition.
pub(super) fn check_fields(service: &AdminService, fields: &Fields) -> Result<(), HttpError> {
    let Err(error) = service.store.policies().check(fields) else { return Ok(()) };
    let explained = if let PolicyError::Field(invalid) = &error { explain(invalid) } else { None };
    let response = HttpError::from(OpsError::from(error));
    Err(match explained {
        Some((field, reason)) => response.about_field(&field, reason),
        None => response,
    })
}

/// The field and what is wrong with it, for the mistakes that a form allows. Other fields are named in backticks.
fn explain(error: &FieldError) -> Option<(String, String)> {
    let (field, reason): (&str, String) = match error {
        FieldError::Host { field, reason, .. } => (field, reason.clone()),
        FieldError::NotARatio { field, value } => {
            (field, format!("{value} is not a number from 0 to 1 with at most 3 decimals, such as 0.5"))
        }
        FieldError::Crossed { field, other, .. } => (field, format!("it must not exceed `{other}`")),
        FieldError::BelowFloor { field, floor, .. } => {
            (field, format!("it must be at least {}, or off", exact_duration(*floor)))
        }
        FieldError::NotAText { field, .. } => (field, "it must not be empty".to_owned()),
        FieldError::TooLong { field, limit, .. } => (field, format!("it must not be longer than {limit} bytes")),
        _ => return None,
    };
    Some((field.to_owned(), reason))
}
