//! `drive`: lists and changes the drives.

use crate::cli::Globals;
use crate::error::{Exit, OpsError};
use crate::print::{print_json, print_text, titled};
use crate::request::{AdminRequest, DriveChange};
use crate::store_handle::StoreHandle;
use crate::text::{bytes, escaped};
use strandline_sweeper::node::DriveInfo;

#[derive(Clone, Debug, clap::Subcommand)]
pub(crate) enum DriveCommand {
    /// List the drives. The exit code is 1 if one is offline or lacks partitions.
    #[command(after_help = "Example:\n  strandline drive list")]
    List,
    #[command(flatten)]
    Change(DriveChange),
}

impl DriveCommand {
    pub(super) fn run(self, globals: &Globals) -> Result<Exit, OpsError> {
        let DriveCommand::Change(mut change) = self else {
            let handle = StoreHandle::open(globals)?;
            let exit = list(globals, &handle.request::<Vec<DriveInfo>>(AdminRequest::Drives {})?)?;
            return handle.close().map(|()| exit);
        };
        if let DriveChange::Retire { drive, discard: true, yes } = change {
            super::prompt::require(
                yes,
                &format!("This permanently gives up the records and offsets of drive {drive}."),
            )?;
        }
        if let DriveChange::Add { path, .. } = &mut change {
            *path = std::path::absolute(&path)
                .map_err(|error| OpsError::new(Exit::Usage, "bad_usage", error.to_string()))?;
        }
        super::topic::perform(globals, AdminRequest::ChangeDrive { change })
    }
}

fn list(globals: &Globals, drives: &[DriveInfo]) -> Result<Exit, OpsError> {
    let row = |drive: &DriveInfo| {
        let [free, size] = [drive.free_bytes, drive.total_bytes]
            .map(|size| if drive.total_bytes > 0 { bytes(size) } else { "-".to_owned() });
        let status = format!("{:?}", drive.status).to_lowercase();
        [
            drive.number.to_string(),
            status,
            drive.partitions.to_string(),
            free,
            size,
            escaped(&drive.path.to_string_lossy()),
        ]
    };
    let mut text = titled(["drive", "status", "partitions", "free", "size", "directory"], drives.iter().map(row));
    for DriveInfo { number, cause, remote_url, missing_partitions, .. } in drives {
        if *missing_partitions > 0 {
            text += &format!(
                "drive {number} lacks {missing_partitions} of its partitions: see `strandline drive recreate --help`\n"
            );
        }
        text.extend(remote_url.iter().map(|url| format!("drive {number} uploads to {}\n", escaped(url))));
        text.extend(cause.iter().map(|cause| format!("drive {number} is offline: {}\n", escaped(cause))));
    }
    if globals.json { print_json(&serde_json::json!({ "drives": drives })) } else { print_text(&text) }?;
    Ok(if drives.iter().any(|drive| drive.cause.is_some() || drive.missing_partitions > 0) {
        Exit::Found
    } else {
        Exit::Well
    })
}
