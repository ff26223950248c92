//! One drive fails, and returns. The others must serve throughout.

use super::clients::{self, Ledger, PARTITIONS, Progress, TOPIC};
use super::host::{Broker, Drive, cli};
use super::{Options, Outcome, wait_for};
use crate::server::lock;
use std::sync::Mutex;
use std::time::Duration;

/// The time allowed for detecting a fault, and for recovering from it.
const LIMIT: Duration = Duration::from_secs(10);
const STORAGE_ERROR: i16 = 56;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Errors,
    Hung,
    Full,
    MissingAtStart,
}

pub(crate) fn run(options: &Options) -> Outcome {
    let all = [Fault::Errors, Fault::Hung, Fault::Full, Fault::MissingAtStart];
    // The first drive is special: it stores the consumer groups, and breaks ties between drives.
    for (count, victim, faults) in [(3, 0, &all[..]), (3, 2, &all), (1, 0, &all[..1])] {
        let mut drives = (0..count).map(|_| Drive::new(options.fs)).collect::<Outcome<Vec<_>>>()?;
        let ledger = Mutex::default();
        let broker = Broker::start(options, &drives)?;
        change_topic(options, &drives[0], &ledger, TOPIC, true)?;
        drop(broker);
        for fault in faults {
            let name = format!("drive {victim} of {count}, {fault:?}");
            print!("{name}: ");
            Outage { options, drives: &mut drives, victim, ledger: &ledger }.run(*fault).map_err(|error| {
                let log = std::fs::read_to_string(drives[0].temp_dir.path().join("broker.log")).unwrap_or_default();
                format!("{name}: {error}\n{log}")
            })?;
        }
    }
    Ok(())
}

/// Creates or deletes a topic.
pub(crate) fn change_topic(
    options: &Options,
    drive: &Drive,
    ledger: &Mutex<Ledger>,
    name: &str,
    exists: bool,
) -> Outcome {
    lock(ledger).topics.remove(name);
    let partitions = format!("--partitions={PARTITIONS}");
    cli(
        options,
        drive,
        &if exists { ["topic", "create", name, &partitions] } else { ["topic", "delete", name, "--yes"] },
    )?;
    lock(ledger).topics.insert(name.to_owned(), exists);
    Ok(())
}

struct Outage<'a> {
    options: &'a Options,
    drives: &'a mut [Drive],
    victim: usize,
    ledger: &'a Mutex<Ledger>,
}

impl Outage<'_> {
    /// The progress of the failed drive's partitions if `on_victim`, or else of the other partitions.
    fn progress(&self, on_victim: bool) -> Vec<Progress> {
        let all = lock(self.ledger).partitions.into_iter().enumerate();
        all.filter(|(number, _)| (number % self.drives.len() == self.victim) == on_victim).map(|(_, own)| own).collect()
    }

    /// Waits until those partitions' clients have appended, consumed and committed. Returns their mean append latency.
    fn advance(&self, on_victim: bool, records: i64) -> Outcome<Duration> {
        let before = self.progress(on_victim);
        let both = || self.progress(on_victim).into_iter().zip(&before);
        wait_for("clients advance", LIMIT, || both().all(|(now, then)| now.committed > then.acknowledged + records))?;
        let appends = both().map(|(now, then)| now.acknowledged - then.acknowledged).sum::<i64>().max(1);
        Ok(both().map(|(now, then)| now.waited - then.waited).sum::<Duration>() / appends as u32)
    }

    fn run(&mut self, fault: Fault) -> Outcome {
        self.drives[self.victim].mounted.take_if(|_| fault == Fault::MissingAtStart);
        let broker = Broker::start(self.options, self.drives)?;
        clients::during(broker.address, self.ledger, || {
            if fault != Fault::MissingAtStart {
                self.advance(true, 8)?;
            }
            let during = self.inject(fault, &broker)?;
            let took =
                wait_for("appends work again", LIMIT, || self.progress(true).iter().all(|own| own.last_error == 0))?;
            self.advance(true, 8)?;
            wait_for("no problem is left", LIMIT, || broker.has_no_problem()).map_err(|_| broker.health())?;
            println!(
                "back after {took:.1?}; other appends took {during:.1?}, and {:.1?} afterwards",
                self.advance(false, 32)?
            );
            Ok(())
        })?;
        if let Some(own) = self.progress(false).iter().find(|own| own.errors > 0) {
            return Err(format!("a partition on another drive had errors: {own:?}").into());
        }
        clients::check(broker.address, &lock(self.ledger))
    }

    /// Starts the fault, observes the broker, and ends it.
    fn inject(&mut self, fault: Fault, broker: &Broker) -> Outcome<Duration> {
        let disk = self.drives[self.victim].disk.clone();
        let point = self.drives[self.victim].point();
        lock(&disk).fails_writes = fault == Fault::Errors;
        if fault == Fault::Full {
            let filler = std::fs::File::create(point.join("filler"))?;
            while rustix::fs::fallocate(
                &filler,
                rustix::fs::FallocateFlags::empty(),
                filler.metadata()?.len(),
                64 << 10,
            )
            .is_ok()
            {}
        }
        let hang = (fault == Fault::Hung).then(|| lock(&disk));
        let observed = self.observe(fault, broker);
        drop(hang);
        lock(&disk).fails_writes = false;
        match fault {
            Fault::Full => std::fs::remove_file(point.join("filler"))?,
            Fault::MissingAtStart if std::fs::read_dir(&point)?.next().is_some() => {
                return Err("the empty mount point was written to".into());
            }
            // A file system whose journal has failed shuts down.
            Fault::Errors if std::fs::write(point.join("works"), "").is_ok() => {}
            Fault::Errors | Fault::MissingAtStart => self.drives[self.victim].mount()?,
            Fault::Hung => {}
        }
        observed
    }

    fn observe(&self, fault: Fault, broker: &Broker) -> Outcome<Duration> {
        if self.drives.len() == 1 {
            wait_for("appends fail", LIMIT, || self.progress(true).iter().all(|own| own.last_error != 0))?;
            return wait_for("/health fails", LIMIT, || broker.health().contains(" 503 ")).map(|_| Duration::ZERO);
        }
        wait_for("storage errors", LIMIT, || self.progress(true).iter().all(|own| own.last_error == STORAGE_ERROR))?;
        let code = if fault == Fault::Full { "drive_full" } else { "drive_offline" };
        let is_reported =
            || Some(broker.health()).is_some_and(|health| health.contains(code) && health.contains(" 200 "));
        wait_for(code, LIMIT, is_reported).map_err(|_| broker.health())?;
        let client = &mut clients::connect(broker.address)?;
        let least = self.progress(true)[0].committed;
        if clients::committed(client, self.victim)?.is_some_and(|offset| offset < least) {
            return Err("a committed offset was dropped".into());
        }
        let other = &self.drives[1];
        let earlier = lock(self.ledger).topics.clone().into_iter().find(|(name, exists)| *exists && name != TOPIC);
        earlier.iter().try_for_each(|(name, _)| change_topic(self.options, other, self.ledger, name, false))?;
        change_topic(self.options, other, self.ledger, &format!("{fault:?}"), true)?;
        let ledger = lock(self.ledger).clone();
        clients::check_topics(client, &ledger)?;
        self.advance(false, 32)
    }
}
