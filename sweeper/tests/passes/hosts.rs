//! Passes with an application's segment registry. A segment that the registry does not know is an orphan even if the
//! manifest lists it, and a failed lookup stops the pass.

use super::common::{config, keep_bytes, later, log, log_id, until};
use super::compaction::{compacted, of, rounds, rows};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use strandline::host::Host;
use strandline::id::{SegmentId, Seq};
use strandline::pending::Answer;
use strandline::{
    Cleanup, Config, ForgetFailed, Forgotten, HostForgotten, HostStandings, Log, LogId, LookupFailed, OperationError,
    OrphanError, QuarantineOutcome, Record, Refusal, SharedHost, Standing, Store,
};
use strandline_sweeper::cleaning::Ended;
use strandline_sweeper::clock;
use strandline_sweeper::compact::{CompactLimits, CompactSweep};
use strandline_sweeper::decide::{Aborted, ClockGuard, ClockReading, Mode, ReviewLimits, Skipped};
use strandline_sweeper::orphans::{OrphanLimits, OrphanReport, OrphanSkip, OrphanSweep};
use strandline_sweeper::pass::{Limits, Sweep};
use strandline_sweeper::reply::Reply;
use strandline_sweeper::report::Report;

#[derive(Default)]
struct RegistryState {
    known: BTreeSet<SegmentId>,
    /// The response for segments that are not in `known`. The default is `Unknown`.
    standing: Option<Standing>,
    fails: bool,
    omits_one: bool,
    pending_lookups: Vec<Answer<HostStandings>>,
    /// Whether lookups get no response.
    late: bool,
    /// The segments of each `forget` request.
    forget_requests: Vec<Vec<SegmentId>>,
    /// The segments that it refuses to deregister, each with its response.
    keeps: BTreeMap<SegmentId, Forgotten>,
    forget_mode: ForgetMode,
    pending_forgets: Vec<Answer<HostForgotten>>,
    /// A hook that runs during each `forget` request, before the response.
    on_forget: Option<Box<dyn FnMut() + Send>>,
}

/// How the registry handles `forget` requests.
#[derive(Clone, Copy, Default, PartialEq)]
enum ForgetMode {
    #[default]
    Normal,
    Fails,
    Late,
    LeavesOneOut,
    Unimplemented,
}

/// A registry that lists each segment from its registration to its deregistration.
#[derive(Default)]
struct Registry(Mutex<RegistryState>);

impl Registry {
    fn state(&self) -> std::sync::MutexGuard<'_, RegistryState> {
        self.0.lock().expect("not poisoned")
    }
}

impl Host for Registry {
    fn register(&self, segment: &SegmentId, response: Answer<Result<(), Refusal>>) {
        self.state().known.insert(segment.clone());
        response.give(Ok(()));
    }

    fn lookup(&self, segments: &[SegmentId], response: Answer<HostStandings>) {
        let mut state = self.state();
        if state.late {
            return state.pending_lookups.push(response);
        }
        if state.fails {
            return response.give(Err(LookupFailed { reason: "its metadata is being loaded".to_owned() }));
        }
        let other = state.standing.unwrap_or(Standing::Unknown);
        let standing = |id: &SegmentId| if state.known.contains(id) { Standing::Known } else { other };
        let skipped = usize::from(state.omits_one && !segments.is_empty());
        response.give(Ok(Some(segments.iter().skip(skipped).map(|id| (id.clone(), standing(id))).collect())));
    }

    fn forget(&self, segments: &[SegmentId], response: Answer<HostForgotten>) {
        let mut state = self.state();
        state.forget_requests.push(segments.to_vec());
        match state.forget_mode {
            ForgetMode::Normal | ForgetMode::LeavesOneOut => {}
            ForgetMode::Fails => {
                return response.give(Err(ForgetFailed { reason: "its log has no leader".to_owned() }));
            }
            ForgetMode::Late => return state.pending_forgets.push(response),
            ForgetMode::Unimplemented => return response.give(Ok(None)),
        }
        let skipped = usize::from(state.forget_mode == ForgetMode::LeavesOneOut);
        let (mut responses, mut stopped) = (Vec::new(), None);
        for segment in segments.iter().skip(skipped) {
            if stopped.as_ref() == Some(&segment.log) {
                continue; // After a refusal, it keeps the rest of that log.
            }
            let forgotten = match state.keeps.get(segment).cloned() {
                Some(kept) => {
                    stopped = Some(segment.log.clone());
                    kept
                }
                None if state.known.remove(segment) => Forgotten::Ok,
                None => Forgotten::NoSuchSegment,
            };
            responses.push((segment.clone(), forgotten));
        }
        state.on_forget.iter_mut().for_each(|hook| hook());
        response.give(Ok(Some(responses)));
    }
}

fn open(root: &Path, host: &Arc<Registry>) -> Store {
    let host = Some(SharedHost(host.clone()));
    Store::open(Config { host, ..config(root) }).expect("a store")
}

fn append(log: &Log) -> Result<(), strandline::AppendError> {
    let mut batch = log.batch();
    batch.push(&Record { value: Some(&[3; 1_000]), ..Record::default() }).expect("space");
    log.append(batch.build().expect("a batch")).expect("space").wait().map(drop)
}

/// Creates a log with two sealed segments, an active one and a preallocated one.
fn fill(store: &Store, name: &str) {
    let log = log(store, name);
    for _ in 0..2 {
        append(&log).expect("appended");
        log.seal().wait().expect("sealed");
    }
    let has_next_segment =
        || store.listed_segments().expect("a response").segments.iter().any(|(of, _)| *of == id(name, 3));
    // Preallocation starts once the active segment is partly filled.
    while !store.config().root.join(id(name, 3).to_string()).exists() {
        append(&log).expect("appended");
    }
    while !has_next_segment() {
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn id(name: &str, seq: u32) -> SegmentId {
    SegmentId { log: log_id(name), seq: Seq::new(seq).expect("small") }
}

fn limits() -> OrphanLimits {
    let review = ReviewLimits { mode: Mode::Delete, ..ReviewLimits::default() };
    OrphanLimits { review, asked_at_once: 2, ..OrphanLimits::default() }
}

fn pass(sweep: &mut OrphanSweep, store: &Store, limits: &OrphanLimits) -> Result<OrphanReport, OrphanSkip> {
    let ClockReading { wall_ms, boot_ms } = clock::read();
    let later = 20 * 60_000;
    sweep.pass(store, ClockReading { wall_ms: wall_ms + later, boot_ms: boot_ms + later }, limits)
}

fn sweep() -> OrphanSweep {
    OrphanSweep::new(ClockGuard::open(clock::read(), None))
}

fn names(report: &OrphanReport) -> Vec<String> {
    report.given_up.iter().map(|ready| ready.candidate.name.to_string()).collect()
}

#[test]
fn an_unregistered_segment_is_quarantined_and_an_active_one_is_fenced_first() {
    let (root, host) = (tempfile::tempdir().expect("a directory"), Arc::<Registry>::default());
    let store = open(root.path(), &host);
    fill(&store, "kept");
    fill(&store, "mine");
    let mut sweep = sweep();
    for _ in 0..3 {
        let report = pass(&mut sweep, &store, &limits()).expect("a pass");
        assert_eq!((names(&report), report.held.len()), (vec![], 0), "{report}");
    }
    host.state().known.remove(&id("mine", 0));
    assert_eq!(names(&pass(&mut sweep, &store, &limits()).expect("a pass")), [""; 0]);
    let report = pass(&mut sweep, &store, &limits()).expect("a pass");
    assert_eq!(names(&report), ["mine-r0-s0"], "{report}");
    assert_eq!(log(&store, "mine").bounds().start.0, 1, "the log starts after the quarantined segment");
    assert!(!root.path().join("store/mine-r0-s0").exists());
    let held = store.held_orphans().expect("a response");
    assert_eq!(held.iter().map(|held| held.name.as_str()).collect::<Vec<_>>(), ["mine-r0-s0"]);

    // Deregister the whole log. Its segments are quarantined oldest first, and appends are fenced.
    host.state().known.retain(|id| id.log.topic.as_bytes() != b"mine");
    let held = || store.held_orphans().expect("a response").len();
    for _ in 0..500 {
        if held() == 3 {
            break; // A segment that is being shrunk takes one more pass.
        }
        pass(&mut sweep, &store, &limits()).expect("a pass");
        std::thread::sleep(Duration::from_millis(5));
    }
    let info = log(&store, "mine").stats().wait().expect("statistics");
    assert_eq!((info.segments.len(), info.bounds.start), (0, info.bounds.end));
    assert!(matches!(append(&log(&store, "mine")), Err(strandline::AppendError::Fenced { .. })));
    append(&log(&store, "kept")).expect("appended");
    assert_eq!(log(&store, "kept").bounds().start.0, 0);
    drop(store);
    let store = open(root.path(), &host);
    let held = store.held_orphans().expect("a response").len();
    assert_eq!(held, 3);
    assert_eq!(log(&store, "kept").bounds().start.0, 0);
}

#[test]
fn a_failed_late_or_incomplete_host_response_stops_the_pass() {
    let (root, host) = (tempfile::tempdir().expect("a directory"), Arc::<Registry>::default());
    let store = open(root.path(), &host);
    fill(&store, "kept");
    fill(&store, "mine");
    host.state().known.remove(&id("mine", 0));
    let mut sweep = sweep();
    let limits = OrphanLimits { deadline: Duration::from_millis(50), ..limits() };
    assert_eq!(pass(&mut sweep, &store, &limits).expect("a pass").held.len(), 1);
    let mut aborted = |set: fn(&mut RegistryState, bool)| {
        set(&mut host.state(), true);
        let skip = pass(&mut sweep, &store, &limits).expect_err("skipped");
        set(&mut host.state(), false);
        let OrphanSkip::Skipped(Skipped::Aborted(aborted)) = skip else { panic!("{skip}") };
        aborted
    };
    let failed = aborted(|state, on| state.fails = on);
    assert!(matches!(&failed, Aborted::Failed(error) if error.reason.contains("being loaded")), "{failed}");
    let late = aborted(|state, on| state.late = on);
    assert!(matches!(&late, Aborted::Failed(error) if error.reason.contains("timed out")), "{late}");
    let partial = aborted(|state, on| state.omits_one = on);
    assert!(matches!(partial, Aborted::Partial { .. }), "{partial}");
    // A skipped pass leaves the sightings unchanged.
    host.state().standing = Some(Standing::Migrating);
    let undecided = pass(&mut sweep, &store, &limits).expect("a pass");
    assert_eq!((undecided.undecided.len(), names(&undecided)), (1, vec![]), "{undecided}");
    host.state().standing = None;
    assert_eq!(names(&pass(&mut sweep, &store, &limits).expect("a pass")), [""; 0], "it starts again");
    assert_eq!(names(&pass(&mut sweep, &store, &limits).expect("a pass")), ["mine-r0-s0"]);
}

#[test]
fn a_registry_that_knows_no_segment_is_treated_as_lost() {
    let (root, host) = (tempfile::tempdir().expect("a directory"), Arc::<Registry>::default());
    let store = open(root.path(), &host);
    fill(&store, "mine");
    host.state().known.clear();
    let mut sweep = sweep();
    for _ in 0..3 {
        let skip = pass(&mut sweep, &store, &limits()).expect_err("skipped");
        assert!(matches!(skip, OrphanSkip::Skipped(Skipped::AuthorityEmpty { .. })), "{skip}");
    }
    assert!(root.path().join("store/mine-r0-s0").exists());
}

#[test]
fn a_segment_that_is_pinned_or_not_the_oldest_is_kept() {
    let (root, host) = (tempfile::tempdir().expect("a directory"), Arc::<Registry>::default());
    let store = open(root.path(), &host);
    fill(&store, "mine");
    let log = log(&store, "mine");
    let listed = store.listed_segments().expect("a response");
    let uid = |seq| listed.segments.iter().find(|(segment, _)| *segment == id("mine", seq)).expect("listed").1;
    let quarantine = |seq, uid| store.give_up_segment(&id("mine", seq), uid, 5);
    let refused = quarantine(1, uid(1)).expect_err("there is an older one");
    assert_eq!(
        refused,
        OrphanError::Operation(OperationError::NotOldest { segment: id("mine", 1), oldest: id("mine", 0) })
    );
    assert!(matches!(quarantine(0, uid(1)), Err(OrphanError::Changed { .. })));
    let pin = log.pin(strandline::Offset(0)).expect("a pin");
    assert_eq!(quarantine(0, uid(0)), Err(OrphanError::Pinned { segment: id("mine", 0) }));
    drop(pin);
    let shrinks = |response: &Result<_, OrphanError>| matches!(response, Err(OrphanError::Changed { .. }));
    let given_up = std::iter::repeat_with(|| quarantine(0, uid(0))).find(|response| !shrinks(response));
    assert_eq!(given_up, Some(Ok(QuarantineOutcome::Held(uid(0)))));
    assert_eq!(quarantine(0, uid(0)), Ok(QuarantineOutcome::Absent));
    assert_eq!(append(&log), Ok(()));
}

#[test]
fn expiry_needs_the_registrys_approval_and_spares_migrating_segments() {
    let (root, host) = (tempfile::tempdir().expect("a directory"), Arc::<Registry>::default());
    let store = open(root.path(), &host);
    fill(&store, "kept");
    fill(&store, "mine");
    keep_bytes(&store, "mine", 0);
    keep_bytes(&store, "kept", 0);
    host.state().known.retain(|id| id.log.topic.as_bytes() != b"mine");
    let mut sweep = Sweep::new(ClockGuard::open(clock::read(), None));
    let limits = Limits { deadline: Duration::from_millis(50), dry_run: true, ..Limits::default() };
    let mut retained = |limits: &Limits| sweep.pass_in_detail(&store, later(clock::read(), 1), limits).expect("a pass");
    let failed = |report: &Report| -> Vec<(String, Reply)> {
        report.failures.iter().map(|one| (one.segment.to_string(), one.reply())).collect()
    };
    let stays = |reply| vec![("mine-r0-s0".to_owned(), reply)];
    for dry_run in [true, false] {
        host.state().standing = Some(Standing::Migrating);
        let report = retained(&Limits { dry_run, ..limits });
        assert_eq!(failed(&report), stays(Reply::Migrating), "{report}");
        assert!(report.expired.iter().all(|planned| planned.segment.log == log_id("kept")), "{report}");
        assert_eq!(report.failures_by_reply().into_iter().collect::<Vec<_>>(), [(Reply::Migrating, 1)]);
        for standing in [Standing::Unroutable, Standing::Misplaced] {
            host.state().standing = Some(standing);
            assert_eq!(failed(&retained(&Limits { dry_run, ..limits })), stays(Reply::Other), "{standing}");
        }
    }
    assert_eq!(log(&store, "kept").bounds().start.0, 2, "the registry approved");
    let limits = Limits { dry_run: false, ..limits };
    let faults: [fn(&mut RegistryState, bool); 3] =
        [|state, on| state.fails = on, |state, on| state.late = on, |state, on| state.omits_one = on];
    for fault in faults {
        fault(&mut host.state(), true);
        assert_eq!(failed(&retained(&limits)), stays(Reply::Other));
        fault(&mut host.state(), false);
    }
    assert_eq!(log(&store, "mine").bounds().start.0, 0, "nothing was deleted");
    // Segments that the registry no longer knows can expire, as after an interrupted pass.
    host.state().standing = None;
    let report = retained(&limits);
    assert_eq!((report.expired.len(), failed(&report)), (2, vec![]), "{report}");
    assert_eq!(log(&store, "mine").bounds().start.0, 2);
}

/// Segments are durably deregistered first. After a crash between the two steps, a later pass completes the expiry.
#[test]
fn the_host_deregisters_expired_segments_first_and_those_it_keeps_are_retained() {
    let (root, host) = (tempfile::tempdir().expect("a directory"), Arc::<Registry>::default());
    let store = open(root.path(), &host);
    for name in ["here", "mine"] {
        fill(&store, name);
        keep_bytes(&store, name, 0);
    }
    let start = |name| log(&store, name).bounds().start.0;
    let mut sweep = Sweep::new(ClockGuard::open(clock::read(), None));
    let limits = Limits { deadline: Duration::from_millis(200), ..Limits::default() };
    let mut retained = |limits: &Limits| sweep.pass_in_detail(&store, later(clock::read(), 1), limits).expect("a pass");
    let failed = |report: &Report| -> Vec<(String, Reply)> {
        report.failures.iter().map(|one| (one.segment.to_string(), one.reply())).collect()
    };
    let both = |reply| vec![("here-r0-s0".to_owned(), reply), ("mine-r0-s0".to_owned(), reply)];
    assert_eq!(retained(&Limits { dry_run: true, ..limits }).expired.len(), 4);
    assert!(host.state().forget_requests.is_empty(), "a dry run deregisters nothing");

    for forget_mode in [ForgetMode::Fails, ForgetMode::Late, ForgetMode::Unimplemented] {
        host.state().forget_mode = forget_mode;
        let report = retained(&limits);
        assert_eq!((failed(&report), report.expired.len()), (both(Reply::Other), 0), "{report}");
    }
    assert_eq!((start("here"), start("mine")), (0, 0), "nothing was deleted");

    let responses = [
        (Forgotten::Migrating, Reply::Migrating),
        (Forgotten::SegmentActive, Reply::SegmentActive),
        (Forgotten::Other { reason: "it is read only".to_owned() }, Reply::Other),
    ];
    host.state().forget_mode = ForgetMode::Normal;
    host.state().keeps.insert(id("here", 0), Forgotten::Migrating);
    for (response, reply) in responses {
        host.state().keeps.insert(id("mine", 0), response);
        let report = retained(&limits);
        let expected = [("here-r0-s0", Reply::Migrating), ("mine-r0-s0", reply)];
        assert_eq!(failed(&report), expected.map(|(name, reply)| (name.to_owned(), reply)), "{report}");
        assert_eq!((report.expired.len(), start("mine")), (0, 0), "later segments are kept too");
    }

    // The registry drops both segments of `here` without confirming it. The next pass does not deregister them again.
    host.state().keeps.clear();
    host.state().forget_mode = ForgetMode::LeavesOneOut;
    let report = retained(&limits);
    assert_eq!(failed(&report)[0], ("here-r0-s0".to_owned(), Reply::Other), "{report}");
    host.state().forget_mode = ForgetMode::Normal;
    host.state().known.retain(|id| id.log.topic.as_bytes() != b"here");
    host.state().forget_requests.clear();
    let report = retained(&limits);
    assert_eq!((failed(&report), start("here"), start("mine")), (vec![], 2, 2), "{report}");
    assert!(
        host.state().forget_requests.iter().flatten().all(|id| id.log == log_id("mine")),
        "{:?}",
        host.state().forget_requests
    );
}

#[test]
fn merged_segments_are_deregistered_before_the_merge() {
    let (root, host) = (tempfile::tempdir().expect("a directory"), Arc::<Registry>::default());
    let store = open(root.path(), &host);
    rounds(&store, "t", 3, 3);
    compacted(&store, "t", Cleanup::Compact);
    let before = rows(&store, "t");
    let listed = || (0..3).filter(|seq| host.state().known.contains(&id("t", *seq))).collect::<Vec<_>>();
    let pass = |sweep: &mut CompactSweep| sweep.pass(&store, clock::read(), &CompactLimits::default()).expect("a pass");
    // One segment is migrating, so none is merged or deregistered.
    let mut sweep = CompactSweep::new(ClockGuard::open(clock::read(), None));
    host.state().keeps.insert(id("t", 2), Forgotten::Migrating);
    let report = pass(&mut sweep);
    assert!(report.failed_logs == 1 && report.to_string().contains("migrating"), "{report}");
    assert_eq!((listed(), log(&store, "t").stats().wait().expect("statistics").segments.len()), (vec![0, 1, 2], 3));
    assert!(pass(&mut sweep).logs.is_empty(), "the merge is not retried at once");
    host.state().keeps.clear();
    // After a crash that follows the registry's response, a segment is already deregistered.
    host.state().known.remove(&id("t", 1));
    let report = pass(&mut CompactSweep::new(ClockGuard::open(clock::read(), None)));
    assert_eq!((report.failed_logs, report.logs[0].outcome.merged), (0, 2), "{report}");
    assert_eq!((listed(), rows(&store, "t")), (vec![0], before));
    assert_eq!(host.state().forget_requests.last(), Some(&vec![id("t", 1), id("t", 2)]));
}

/// A registry that knows every segment, and panics on a request to deregister one of the given log.
struct PanickingRegistry(LogId);

impl Host for PanickingRegistry {
    fn register(&self, _segment: &SegmentId, response: Answer<Result<(), Refusal>>) {
        response.give(Ok(()));
    }

    fn lookup(&self, segments: &[SegmentId], response: Answer<HostStandings>) {
        response.give(Ok(Some(segments.iter().map(|id| (id.clone(), Standing::Known)).collect())));
    }

    fn forget(&self, segments: &[SegmentId], response: Answer<HostForgotten>) {
        assert!(segments.iter().all(|id| id.log != self.0), "a deliberate panic");
        response.give(Ok(Some(segments.iter().map(|id| (id.clone(), Forgotten::Ok)).collect())));
    }
}

#[test]
fn cp_01_a_registry_panic_for_one_log_does_not_block_others() {
    let root = tempfile::tempdir().expect("a directory");
    let host = Some(SharedHost(Arc::new(PanickingRegistry(log_id("bad")))));
    let store = Store::open(Config { host, ..config(root.path()) }).expect("a store");
    for name in ["bad", "good"] {
        rounds(&store, name, 3, 3);
        compacted(&store, name, Cleanup::Compact);
    }
    let before = rows(&store, "bad");
    let mut sweep = CompactSweep::new(ClockGuard::open(clock::read(), None));
    let report = sweep.pass(&store, clock::read(), &CompactLimits::default()).expect("a pass");
    assert_eq!((&of(&report, "bad").outcome.ended, report.failed_logs), (&Ended::Panicked, 1), "{report}");
    assert!(matches!(of(&report, "good").outcome.ended, Ended::Through(_)), "{report}");
    assert_eq!(rows(&store, "bad"), before);
}

#[test]
fn segments_are_registered_again_after_a_crash_interrupts_their_merge() {
    let (root, host) = (tempfile::tempdir().expect("a directory"), Arc::<Registry>::default());
    let (live, died) = (root.path().join("live"), root.path().join("died"));
    std::fs::create_dir(&live).expect("a directory");
    let store = open(&live, &host);
    rounds(&store, "t", 3, 3);
    compacted(&store, "t", Cleanup::Compact);
    let before = rows(&store, "t");
    // Copy the store as a crash right after the registry's response would leave it.
    let (from, to) = (live.clone(), died.clone());
    let copy = move || {
        let copied = std::process::Command::new("cp").arg("-a").args([&from, &to]).status().expect("cp");
        assert!(copied.success());
    };
    host.state().on_forget = Some(Box::new(copy));
    let report = CompactSweep::new(ClockGuard::open(clock::read(), None));
    let report = { report }.pass(&store, clock::read(), &CompactLimits::default()).expect("a pass");
    assert_eq!(report.logs[0].outcome.merged, 2, "{report}");
    drop(store);
    host.state().on_forget = None;
    let listed = || (0..3).filter(|seq| host.state().known.contains(&id("t", *seq))).collect::<Vec<_>>();
    assert_eq!(listed(), [0]);
    let store = open(&died, &host);
    until("all are listed again", || listed() == [0, 1, 2]);
    until("the file that was not needed is gone", || {
        let names = std::fs::read_dir(died.join("store").join(id("t", 0).to_string())).map(|files| files.count());
        names.is_ok_and(|count| count == 1)
    });
    let (mut orphans, limits) = (sweep(), limits());
    pass(&mut orphans, &store, &limits).expect("a pass");
    pass(&mut orphans, &store, &limits).expect("a pass");
    assert_eq!(rows(&store, "t"), before);
}
