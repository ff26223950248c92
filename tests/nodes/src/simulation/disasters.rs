//! The faults that destroy stored data, each with the operator's remedy from the manual.

use super::application::{Application, HOUR, KEY_FILE, SETTINGS_FILE};
use super::cluster::{Cluster, Generations, eventually, finish};
use super::faults::pass_time;
use super::metadata::Metadata;
use super::oracle::{Oracle, Partition, RESULTS, Rule, Topic};
use crate::kernel::{Drive, Process, sleep, with_drive};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use strandline::encryption::KeyFile;
use strandline::id::SegmentId;
use strandline::layout::{data_file_name, directory_name};
use strandline_embed::{Config, Log};
use strandline_harness::bucket::Objects;
use strandline_ops::commands;
use strandline_ops::error::Exit;
use strandline_sweeper::node::OFFSETS_TOPIC;
use strandline_sweeper::tiering::{self, RestoreMode};
use strandline_testkit::Random;

const SEGMENT_HEADER_BYTES: u64 = 4_096;

pub(crate) enum Backup {
    /// An image of a replica's drives and bucket, as a snapshot of its machine would have them.
    Image { drives: Vec<Drive>, objects: Objects, generations: Generations },
    /// The output of `strandline backup` for a single node, with all that was true of it.
    Directory { path: String, oracle: Box<Oracle>, metadata: Metadata, generations: Generations },
}

pub(crate) fn run_command(settings: &str, root: &str, arguments: &str) {
    let line = format!("strandline --json --config {settings} --root {root} {arguments}");
    trace!("  {line}");
    let process = Process::create();
    finish(process, move || match commands::run_matches(&commands::syntax().get_matches_from(line.split(' '))) {
        // It also reports damage that has lost nothing, such as a missing footer. The oracle judges the records.
        Ok(Exit::Well | Exit::Found) => {}
        other => Rule::NoProgress.fail(format!("`{line}` ends with {other:?}")),
    });
    process.kill();
}

impl Application {
    /// Each drive's logs.
    pub(crate) fn all_logs(&self) -> Result<Vec<Log>, String> {
        let mut all = Vec::new();
        let listed = self.store()?.with_each_drive(|store, _| -> strandline_embed::Result<()> {
            for (topic, partitions) in store.topics()? {
                for partition in partitions {
                    all.extend(store.find(&topic, partition)?.map(Log::from));
                }
            }
            Ok(())
        });
        listed
            .and_then(|drives| drives.into_iter().try_for_each(Result::flatten))
            .map_err(|error| error.to_string())?;
        Ok(all)
    }

    /// Damages a segment of a partition or of its drive's offsets, and repairs it. Returns the segment's offsets.
    fn corrupt_and_repair(&self, partition: Partition, hits_offsets: bool, random: &mut Random) -> Option<Range<u64>> {
        let mut log = self.log(partition).ok()?.engine().clone();
        let corrupt = |store: &strandline::Store, _: &_| {
            if hits_offsets {
                log = store.find(&strandline::Topic::new(OFFSETS_TOPIC).ok()?, Default::default()).ok()??;
            }
            log.seal().wait().ok()?;
            let mut segments = log.stats().wait().ok()?.segments;
            segments.retain(|segment| segment.byte_size > 0 && segment.sealed_at_ms.is_some());
            let segment = segments.get(random.below(segments.len().max(1)))?;
            let id = SegmentId { log: log.id().clone(), seq: segment.seq };
            let path = store
                .config()
                .root
                .join(directory_name(&id).as_str())
                .join(data_file_name(segment.generation).as_str());
            let position = if random.one_in(2) { 0 } else { random.below_u64(segment.byte_size) };
            let length = random.pick(&[1, 512, 4_096, u64::MAX]).min(segment.byte_size - position);
            let file = std::fs::File::options().write(true).open(&path).ok()?;
            trace!("{length} bytes at {position} of {path:?} are damaged");
            file.write_all_at(&random.bytes(length as usize), SEGMENT_HEADER_BYTES + position)
                .and_then(|()| file.sync_all())
                .expect("the drive works");
            let repaired = store
                .repair_segment(&id, None, "operator")
                .map(|repaired| Vec::from_iter(repaired.done.corruption.iter().map(|lost| lost.from.0..lost.to.0)));
            // A pass may have removed the segment meanwhile.
            _ = self.report(format_args!("repair_segment({id})"), repaired.map_err(Into::into));
            Some(segment.base.0..segment.end.0)
        };
        self.store().ok()?.with_drive_of(partition.topic.name(), partition.index, corrupt).ok()?
    }
}

impl Cluster {
    /// Makes a node neither a leader nor electable.
    fn withdraw(&self, node: usize) {
        self.move_leaders(self.snapshot().partitions.into_keys(), (node + 1) % self.configuration.nodes);
        self.evict(node);
        self.await_metadata();
    }

    pub(crate) fn corrupt(&'static self, node: usize, random: &mut Random) -> Option<()> {
        self.settle();
        let (partition, _) = self.choose(&[Topic::Events, Topic::Jobs], random)?;
        let hits_offsets = !random.one_in(3);
        let is_recopied = self.is_replicated() && !hits_offsets;
        // A damaged replica is copied again by itself, even within the in-sync set.
        if is_recopied {
            self.move_leaders(self.snapshot().partitions.into_keys(), (node + 1) % self.configuration.nodes);
            self.settle();
        } else if self.is_replicated() {
            self.withdraw(node);
        }
        let mut details = Random::new(random.bits());
        let damaged = self.run(node, move |own| own.corrupt_and_repair(partition, hits_offsets, &mut details))?;
        if hits_offsets {
            self.oracle().lose_commits();
        } else if !is_recopied {
            self.oracle().of(partition).known.retain(|offset, _| !damaged.contains(offset));
            self.oracle().was_damaged = true;
        }
        // As after a repair of a stopped node, nothing is left in memory.
        self.stop(node);
        self.settle();
        Some(())
    }

    pub(crate) fn back_up(&'static self, node: usize) {
        let machine = &self.machines[node];
        if self.is_replicated() {
            let drives = machine.drives.iter().map(|drive| with_drive(*drive, |drive| drive.clone())).collect();
            let objects = machine.bucket.lock().objects.clone();
            machine.backup.replace(Some(Rc::new(Backup::Image {
                drives,
                objects,
                generations: machine.generations.borrow().clone(),
            })));
        } else if !self.configuration.is_tiered {
            self.settle();
            self.stop(node);
            let directory = format!("/0/backups{}", self.next_id());
            std::fs::create_dir(&directory).expect("the drive works");
            run_command(SETTINGS_FILE, &machine.paths()[0], &format!("backup --all-drives {directory}"));
            let mut paths = std::fs::read_dir(directory)
                .expect("a directory")
                .flatten()
                .map(|entry| entry.path().display().to_string());
            machine.backup.replace(Some(Rc::new(Backup::Directory {
                path: paths.find(|path| path.ends_with('Z')).expect("a complete backup"),
                oracle: Box::new(self.oracle().clone()),
                metadata: self.snapshot(),
                generations: machine.generations.borrow().clone(),
            })));
            self.start(node);
        }
    }

    fn wipe(&self, node: usize) {
        self.kill(node);
        for drive in &self.machines[node].drives {
            with_drive(*drive, Drive::erase);
        }
    }

    pub(crate) fn restore(&'static self, node: usize, random: &mut Random) -> Option<()> {
        let machine = &self.machines[node];
        let backup = machine.backup.borrow().clone();
        self.settle();
        match backup.as_deref() {
            Some(Backup::Directory { path, oracle, metadata, generations }) => {
                self.wipe(node);
                run_command(
                    SETTINGS_FILE,
                    &machine.paths()[0],
                    &format!("restore {path} --to {}", machine.paths().join(" --to ")),
                );
                self.oracle().clone_from(oracle);
                self.metadata.replace(metadata.clone());
                machine.generations.replace(generations.clone());
            }
            Some(Backup::Image { drives, objects, generations }) => {
                self.withdraw(node);
                self.kill(node);
                for (drive, image) in machine.drives.iter().zip(drives) {
                    with_drive(*drive, |drive| drive.restore(image));
                }
                machine.bucket.lock().objects.clone_from(objects);
                machine.generations.replace(generations.clone());
            }
            None if self.is_replicated() => self.replace_replica(node, random.one_in(2)),
            None if self.configuration.is_tiered && self.configuration.drives == 1 => self.restore_from_bucket(node),
            None => return None,
        }
        // A restore moves offsets back to the last record that it can verify.
        if self.oracle().was_damaged {
            self.oracle().lose_commits();
        }
        self.start(node);
        Some(())
    }

    /// If the empty node `is_elected` by mistake, the others must keep their records.
    fn replace_replica(&'static self, node: usize, is_elected: bool) {
        self.withdraw(node);
        self.wipe(node);
        self.machines[node].bucket.lock().objects.clear();
        self.machines[node].generations.take();
        if is_elected {
            self.move_leaders(RESULTS, node);
        }
        self.start(node);
        self.await_metadata();
        if is_elected {
            sleep(Duration::from_secs(1));
            self.withdraw(node);
        }
    }

    /// A planned move, which loses nothing.
    fn restore_from_bucket(&self, node: usize) {
        eventually(Rule::NoProgress, || self.run(node, |own| own.all_logs()?.iter().try_for_each(|log| own.seal(log))));
        pass_time(3, HOUR / 30);
        self.stop(node);
        self.wipe(node);
        let config = Config { manifest_bytes: 256 << 10, logs_max: 64, ..Config::new(&self.machines[node].paths()[0]) };
        let mut options = self.options(node)(config);
        if self.configuration.is_encrypted {
            options = options.encryption(Arc::new(KeyFile::new(KEY_FILE)));
        }
        trace!("  tiering::restore(TakeOver)");
        if let Err(error) = finish(Process::create(), || tiering::restore(options, RestoreMode::TakeOver).map(drop)) {
            Rule::NoProgress.fail(format!("the restore from the bucket fails: {error}"));
        }
    }
}
