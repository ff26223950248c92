//! `policy`: manages policies and bindings.

use super::run_request;
use crate::cli::Globals;
use crate::client::Client;
use crate::error::{Exit, OpsError};
use crate::print::{print, print_json, print_text};
use crate::request::AdminRequest;
use crate::service;
use crate::store_handle::{StoreHandle, offline_settings};
use crate::wire::{Done, Policies, PolicyPreview, TopicPolicy, field_text};
use clap::{Args, Subcommand};
use std::io::{self, IsTerminal};
use strandline::Fields;
use strandline::policy::FieldValue;
use strandline::view::View;

const FIELDS: &str = "\
Fields:
  retention.max_age_ms          Expire a segment this long after it was sealed
  retention.max_bytes           Expire a partition's oldest data above this size
  retention.segment_max_age_ms  Seal the active segment at this age
  retention.rules               How the limits apply: strandline or kafka
  retention.consumed            true: delete what every group has committed
  backlog.max_bytes             Refuse appends to a partition above this size
  cleanup                       delete, compact or compact,delete
  min_cleanable_dirty_ratio     Compact once this share is dirty, from 0 to 1
  min_compaction_lag_ms         Do not compact records younger than this
  max_compaction_lag_ms         Compact once a dirty record is this old
  delete_retention_ms           Keep a tombstone this long
  remote.enabled                true: upload sealed segments to the bucket
  remote.local_max_age_ms       Evict an uploaded segment at this age
  remote.local_max_bytes        Evict uploaded segments above this size
An application can add its own fields, as the Kafka broker adds segment.bytes.";

/// Subcommands of `policy`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum PolicyCommand {
    /// Create or replace a policy. Omitted fields inherit the global values.
    #[command(
        after_help = format!("{FIELDS}\n\nExample:\n  strandline policy define short --set retention.max_age_ms=1h --off retention.max_bytes")
    )]
    Define(Define),
    /// Show or replace the global values. Omitted fields are reset to the store's defaults.
    #[command(
        after_help = "Example:\n  strandline policy global --show\n  strandline policy global --set retention.max_age_ms=30d"
    )]
    Global(GlobalArgs),
    /// Delete a policy.
    #[command(after_help = "Example:\n  strandline policy delete short")]
    Delete {
        /// Policy name.
        name: String,
        /// Delete even if topics are bound to the policy. Their data then stops expiring.
        #[arg(long)]
        force: bool,
    },
    /// List policies and the topics bound to them.
    #[command(after_help = "Example:\n  strandline policy list")]
    List,
    /// Show a topic's effective policy and the origin of each value.
    #[command(after_help = "Example:\n  strandline policy get clicks")]
    Get {
        /// Topic name.
        topic: String,
    },
    /// Show what binding a topic to a policy would delete. Reads the topic if the policy compacts.
    #[command(after_help = "Example:\n  strandline policy preview clicks short")]
    Preview {
        /// Topic name.
        topic: String,
        /// Policy name.
        policy: String,
    },
    /// Bind a topic to a policy.
    #[command(after_help = "Example:\n  strandline policy bind clicks short")]
    Bind {
        /// Topic name.
        topic: String,
        /// Policy name.
        policy: String,
        /// Do it even if an inherited value then endangers the topic's records.
        #[arg(long, visible_alias = "yes", short = 'y')]
        force: bool,
    },
    /// Remove a topic's binding so that the global values apply.
    #[command(after_help = "Example:\n  strandline policy unbind clicks")]
    Unbind {
        /// Topic name.
        topic: String,
        /// Do it even if an inherited value then endangers the topic's records.
        #[arg(long, visible_alias = "yes", short = 'y')]
        force: bool,
    },
}

/// Arguments of `policy define`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Define {
    /// Policy name.
    name: String,
    #[command(flatten)]
    fields: FieldArgs,
}

/// Arguments of `policy global`.
#[derive(Clone, Debug, Args)]
pub(crate) struct GlobalArgs {
    /// Print the global values without changing them.
    #[arg(long, conflicts_with_all = ["set", "off", "yes"])]
    show: bool,
    #[command(flatten)]
    fields: FieldArgs,
}

#[derive(Clone, Debug, Args)]
struct FieldArgs {
    /// Set a field. Numbers accept units, such as 7d or 10GiB, or "off"; 0 is a limit of zero, not "unlimited".
    #[arg(long, value_name = "FIELD=VALUE")]
    set: Vec<String>,
    /// Disable a limit instead of inheriting it.
    #[arg(long, value_name = "FIELD")]
    off: Vec<String>,
    /// Do it even if an inherited value then endangers records, and do not ask before clearing every field.
    #[arg(long, short, visible_alias = "force")]
    yes: bool,
}

impl PolicyCommand {
    pub(super) fn run(&self, globals: &Globals) -> Result<Exit, OpsError> {
        match self.clone() {
            PolicyCommand::Define(Define { name, fields: args }) => {
                let force = is_confirmed(globals, &args, Some(&name))?;
                run_request::<Done>(globals, AdminRequest::DefinePolicy { name, fields: fields(&args)?, force })
                    .map(drop)
            }
            PolicyCommand::Global(GlobalArgs { show: true, .. }) => match list(globals)?.global {
                global if globals.json => print_json(&serde_json::json!({ "fields": global })),
                global if global == Fields::new() => print_text("no global values are set: the defaults apply\n"),
                global => print_text(&field_lines(&global)),
            },
            PolicyCommand::Global(GlobalArgs { fields: args, .. }) => {
                let force = is_confirmed(globals, &args, None)?;
                run_request::<Done>(globals, AdminRequest::SetGlobal { fields: fields(&args)?, force }).map(drop)
            }
            PolicyCommand::Delete { name, force } => {
                run_request::<Done>(globals, AdminRequest::DeletePolicy { name, force }).map(drop)
            }
            PolicyCommand::List => print(globals, &list(globals)?),
            PolicyCommand::Get { topic } => get(globals, topic).map(|()| super::expiring::note_hold(globals)),
            PolicyCommand::Preview { topic, policy } => {
                run_request::<PolicyPreview>(globals, AdminRequest::PreviewPolicy { topic, policy })
                    .map(|_| super::expiring::note_hold(globals))
            }
            PolicyCommand::Bind { topic, policy, force } => {
                run_request::<Done>(globals, AdminRequest::BindPolicy { topic, policy, force }).map(drop)
            }
            PolicyCommand::Unbind { topic, force } => {
                run_request::<Done>(globals, AdminRequest::UnbindPolicy { topic, force }).map(drop)
            }
        }?;
        Ok(Exit::Well)
    }
}

/// Whether the user accepts what inherited values delete. Asks an interactive user before clearing every field of
/// `policy`, or all global values.
fn is_confirmed(globals: &Globals, args: &FieldArgs, policy: Option<&str>) -> Result<bool, OpsError> {
    if args.yes || !args.set.is_empty() || !args.off.is_empty() || !io::stdin().is_terminal() {
        return Ok(args.yes);
    }
    let mut all = list(globals)?;
    let (what, current) = match policy {
        Some(name) => (format!("all fields of policy {name}"), all.policies.remove(name).unwrap_or_default().fields),
        None => ("all global values (use --show to view them)".to_owned(), all.global),
    };
    if current == Fields::new() {
        return Ok(false);
    }
    super::prompt::confirm(&format!(
        "This clears {what}:\n{}The next pass may then delete data.",
        field_lines(&current)
    ))?;
    Ok(true)
}

fn field_lines(fields: &Fields) -> String {
    fields.iter().map(|(name, value)| format!("{}\t{}\n", crate::text::escaped(name), field_text(value))).collect()
}

/// Reads the policies from the server, or from the files without locking them.
fn list(globals: &Globals) -> Result<Policies, OpsError> {
    let root = globals.root()?;
    match Client::find(root) {
        Some(client) => StoreHandle::Socket(client).request(AdminRequest::Policies {}),
        None if super::scope::layout(globals).is_some() => {
            StoreHandle::open(globals)?.request(AdminRequest::Policies {})
        }
        None => Ok(service::policies_to_wire(&View::open(root)?.read()?.state.policies)),
    }
}

fn get(globals: &Globals, text: String) -> Result<(), OpsError> {
    let root = globals.root()?;
    if Client::find(root).is_some() || super::scope::layout(globals).is_some() {
        return run_request::<TopicPolicy>(globals, AdminRequest::TopicPolicy { topic: text }).map(drop);
    }
    let (topic, settings, listing) = (service::topic(&text)?, offline_settings(globals)?, View::open(root)?.read()?);
    let policies = &listing.state.policies;
    if !policies.bindings.contains_key(&topic) && !listing.logs.iter().any(|log| log.id.topic == topic) {
        return Err(service::no_such_topic(&text));
    }
    let rolled_ms = settings.config.segment_max_age.map(|age| age.as_millis() as u64);
    print(
        globals,
        &service::of_topic(policies, &topic, rolled_ms, &settings.schedule(), (settings.retention(), Some(&settings))),
    )
}

fn fields(args: &FieldArgs) -> Result<Fields, OpsError> {
    Ok(args.off.iter().fold(assignments(&args.set)?, |fields, name| fields.with(name, FieldValue::Off)))
}

/// Parses `FIELD=VALUE` arguments.
pub(super) fn assignments(arguments: &[String]) -> Result<Fields, OpsError> {
    let mut fields = Fields::new();
    for set in arguments {
        let (name, text) = set
            .split_once('=')
            .ok_or_else(|| refused(format!("{set}: expected FIELD=VALUE, such as retention.max_age_ms=7d")))?;
        let name = name.trim();
        let value =
            service::read_field(name, text).map_err(|wanted| refused(format!("policy field {name}: {wanted}")))?;
        fields = fields.with(name, value);
    }
    Ok(fields)
}

fn refused(message: String) -> OpsError {
    OpsError::new(Exit::Usage, "bad_policy_field", message)
}
