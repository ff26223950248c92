//! `key`: generates and rotates master keys.

use crate::cli::Globals;
use crate::error::{BAD_KEY, Exit, OpsError};
use crate::print::print;
use crate::request::AdminRequest;
use crate::store_handle::StoreHandle;
use crate::wire::Done;
use clap::Subcommand;
use std::path::PathBuf;
use strandline::encryption::{KeyError, KeyFile, KeyProvider};
use strandline::view::View;

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Create a file with a new master key, for encryption.key_file.
    #[command(after_help = "Example:\n  strandline key generate /etc/strandline/master.key")]
    Generate {
        /// The file to create. It must not exist.
        file: PathBuf,
    },
    /// Put a new master key first in encryption.key_file, and wrap the topic keys with it. No data is rewritten.
    #[command(after_help = "Example:\n  strandline --config store.toml key rotate")]
    Rotate {
        /// Generate no key: use the one that is first in the file already.
        #[arg(long)]
        no_generate: bool,
    },
}

impl KeyCommand {
    pub(super) fn run(&self, globals: &Globals) -> Result<Exit, OpsError> {
        let done = match self {
            KeyCommand::Generate { file } => {
                let (id, file) = (KeyFile::new(file).generate()?, file.display());
                Done {
                    done: format!("wrote master key {id} to {file}. Back it up: the data is lost without it"),
                    unaudited: None,
                }
            }
            KeyCommand::Rotate { no_generate } => rotate(&crate::target::for_node(globals)?, !no_generate)?,
        };
        print(globals, &done).map(|()| Exit::Well)
    }
}

fn rotate(globals: &Globals, generates: bool) -> Result<Done, OpsError> {
    let unset = KeyError::new("set encryption.key_file, with --config or STRANDLINE_ENCRYPTION_KEY_FILE");
    let file = globals.settings()?.key_file().ok_or(unset)?;
    // Check that the file decrypts the store before changing it.
    View::open(globals.root()?)?.decrypting(Some(&file))?;
    let handle = StoreHandle::open_for_writing(globals)?;
    let rotate = |note: &str| {
        let (master, done): (String, Done) = handle.request(AdminRequest::RotateKeys {})?;
        let is_ours = file.master_keys()?.first().is_some_and(|first| first.id().to_string() == master);
        let other = OpsError::new(
            Exit::Usage,
            BAD_KEY,
            format!("the running store has master key {master}, from another file than encryption.key_file{note}"),
        );
        if is_ours { Ok(done) } else { Err(other) }
    };
    if generates {
        if matches!(handle, StoreHandle::Socket(_)) {
            rotate("")?; // Proves that the server uses this key file.
        }
        file.add_key()?;
    }
    let done = rotate(if generates { ", which has been given a new first key" } else { "" })?;
    handle.close().map(|()| done)
}
