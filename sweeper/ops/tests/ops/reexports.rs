//! Released paths whose items were renamed or have moved to other crates. This file must keep compiling.

#![expect(unused_imports, reason = "the imports are the check")]

use strandline_ops::ask::Ask;
use strandline_ops::commands::policy::Said;
use strandline_ops::dashboard::{PassTold, passes::PassTold as _};
use strandline_ops::desk::Desk;
use strandline_ops::http::Office;
use strandline_ops::kafka::batch::{BatchHeader, HEADER_BYTES, RecordError, append_time_ms, place};
use strandline_ops::kafka::codec::{pack, unpack};
use strandline_ops::kafka::entry::{Entries, Entry, headers};
use strandline_ops::kafka::layout::{KafkaLayout, UNPACKED_BYTES_MAX};
use strandline_ops::kafka::own::{batch, filler, with_gaps};
use strandline_ops::kafka::{BatchHeader as _, Entries as _, Entry as _, HEADER_BYTES as _, RecordError as _};
use strandline_ops::kafka::{Seen, decompress, look, normalize};
use strandline_ops::settings::Turned;

const _: [fn(u64) -> String; 2] = [strandline_ops::text::bytes, strandline_ops::text::duration];
