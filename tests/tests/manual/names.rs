//! Uses each Rust name that the user pages show, by the path that a user writes. Programs depend on these names, so
//! removing one is a breaking change, which needs an entry in the changelog.

use std::path::Path;

/// Borrows fields, which the pages write like paths.
macro_rules! fields {
    ($value:ident, $($owner:ident::$field:ident),*) => {
        ($({
            let $owner { $field, .. } = $value;
            $field
        },)*)
    };
}

fn store(store: &strandline_embed::Strandline, log: &strandline_embed::Log) {
    use strandline_embed::Strandline;
    let _ = Strandline::write;
    let _ = Strandline::consumer;
    let _ = Strandline::commit;
    let _ = Strandline::committed;
    let _ = Strandline::register_consumer_group;
    let _ = Strandline::unregister_consumer_group;
    let _ = Strandline::delete_consumer_group;
    let _ = Strandline::report_consumer_offset;
    let _ = Strandline::consumer_lag;
    let _ = Strandline::drives;
    let _ = Strandline::fetch_request;
    let _ = Strandline::pipelined_fetch_request;
    let _ = Strandline::serve_fetch;
    let _ = Strandline::apply_fetch;
    let _ = Strandline::close;
    let _ = Strandline::close_async;
    let _ = Strandline::publish_metrics;
    let _ = Strandline::problems;
    let _ = Strandline::metrics;
    let _ = Strandline::rotate_keys;
    let _ = Strandline::begin_scrub;
    let _ = Strandline::preview_policy;
    let _ = Strandline::explain;
    let _ = Strandline::memory_bounds;
    let _ = Strandline::write_status;
    let _ = Strandline::budget_status;
    let _ = Strandline::open_reports;
    let _ = Strandline::set_policy;
    let _ = Strandline::force_policy;
    let _ = Strandline::policy;
    let _ = Strandline::create_queue;
    let _ = Strandline::become_leader_of;
    let _ = Strandline::replication_status;
    let _ = Strandline::snapshot;
    let _ = Strandline::snapshots;
    let _ = Strandline::table;
    let _ = Strandline::log;
    let _ = Strandline::create_topic;
    let _ = Strandline::topics;
    let _ = Strandline::delete_topic;
    let _ = Strandline::builder("data");
    let _ = Strandline::add_drive(store, "drive");
    let _ = Strandline::with(store, |_, _| ());
    let _ = Strandline::with_drive_of(store, "topic", 0, |_, _| ());
    let _ = Strandline::with_each_drive(store, |_, _| ());
    let _ = Strandline::append_many(store, [(log, log.batch())]);
    let _ = Strandline::update_policy(store, "topic", |policy| policy);
}

fn builder(new: fn() -> strandline_embed::Builder) {
    use strandline_embed::{Builder, Options, WriteCache};
    let _ = Builder::replica_timeout;
    let _ = Builder::copies_min;
    let _ = Builder::groups_max;
    let _ = Builder::message_bytes_max;
    let _ = Builder::retention;
    let _ = Builder::pins;
    let _ = Builder::open;
    let _ = Builder::admin_socket;
    let _ = Builder::http;
    let _ = Builder::environment;
    let _ = Builder::drive(new(), "drive");
    let _ = Builder::remote(new(), strandline_embed::Remote::from("file:///bucket"));
    let _ = Builder::key_file(new(), "key");
    let _ = Builder::encryption(new(), strandline_embed::encryption::KeyFile::new("key"));
    let _ = Builder::configure(new(), |config| config.flush_interval = config.lock_wait);
    let _ = Builder::options(new(), |options| Options::write_cache(options, WriteCache::Off));
    let _ = strandline_embed::set_io_threads_max;
    let _ = strandline_embed::ops::startup::read_tokens;
    let _ = strandline_embed::kafka::HEADER_BYTES;
}

fn log(log: &strandline_embed::Log) {
    use strandline_embed::{Appending, Batch, Entry, Level, Log, Record, Subscription};
    let _ = Log::consumer;
    let _ = Log::topic;
    let _ = Log::partition;
    let _ = Log::append_record;
    let _ = Log::submit;
    let _ = Log::batch;
    let _ = Log::append_batch;
    let _ = Log::append_with;
    let _ = Log::flush;
    let _ = Log::append_at;
    let _ = Log::records;
    let _ = Log::follow;
    let _ = Log::offsets;
    let _ = Log::offset_at;
    let _ = Log::trim;
    let _ = Log::local;
    let _ = Log::lag;
    let _ = strandline_embed::Table::local;
    let _: Option<strandline_embed::Appending> = None;
    let _ = Log::engine;
    let _ = Log::wait_for_room;
    let _ = Log::read;
    let _ = Log::readable_bytes;
    let _ = Log::role;
    let _ = Log::become_leader;
    let _ = Log::become_replica;
    let _ = Log::reset_replica;
    let _ = Log::drop_replica;
    let _ = Log::accept_loss;
    let _ = Log::append_replicated;
    let _ = Log::replica_lag;
    let _ = Log::append(log, "value");
    let _ = Batch::push;
    let _ = Appending::wait;
    let _ = Record::new("value").timestamp_ms;
    let _ = [strandline_embed::Codec::Lz4, strandline_embed::Codec::Zstd];
    let _ = Subscription::<u32>::ready;
    let _ = [Level::Durable, Level::Written, Level::Accepted];
    let _ = Entry::offset;
    let _ = Entry::key;
    let _ = Entry::shared_value;
}

fn consumers_and_tables(write: &mut strandline_embed::AtomicWrite, table: &strandline_embed::Table) {
    use strandline_embed::{AtomicWrite, Consumer, Table};
    let _ = Consumer::commit;
    let _ = Consumer::commit_with;
    let _ = Consumer::group;
    let _ = Consumer::rewind;
    let _ = Consumer::recv;
    let _ = Consumer::recv_async;
    let _ = Consumer::recv_timeout;
    let _ = Consumer::try_recv;
    let _ = AtomicWrite::append;
    let _ = AtomicWrite::commit;
    let _ = AtomicWrite::expect_end;
    let _ = AtomicWrite::expect_committed;
    let _ = AtomicWrite::expect_row(write, table, "key", None);
    let _ = Table::log;
    let _ = Table::range(table, "a".."b");
    let _ = Table::prefix(table, "key");
    let _ = Table::delete(table, "key");
    let _ = Table::compare_and_set(table, "key", None, None);
}

fn policy() {
    use strandline_embed::Policy;
    let _ = Policy::with_cleanup;
    let _ = Policy::with_backlog_max_bytes;
    let _ = Policy::with_expires_consumed;
    let _ = Policy::with_local_max_bytes;
    let _ = Policy::without_max_age;
    let _ = Policy::without_max_bytes;
}

fn errors(error: &strandline_embed::Error) {
    use strandline_embed::{Error, ErrorKind};
    let _ = Error::kind;
    let _ = Error::leader;
    let _ = Error::may_have_taken_effect;
    let _ = |report: strandline_embed::ErrorReport| Error::from(report);
    let _ = strandline_embed::Strandline::set_node_address;
    let _ = Error::is_conflict;
    let _ = Error::is_retryable;
    let _ = Error::is_out_of_range;
    let _ = Error::is_closed;
    let _ = Error::is_overloaded;
    let _ = matches!(error, Error::BacklogFull(_));
    let _ = matches!(error, Error::Close(_));
    let _ = matches!(error, Error::Conflict(_));
    let _ = matches!(error, Error::Io(_));
    let _ = matches!(error, Error::NotLeader(_));
    let _ = matches!(error, Error::NotReadable(_));
    let _ = matches!(error, Error::TooFewCopies(_));
    let _ = matches!(error, Error::Unconfirmed(_));
    let _ = matches!(error, Error::AlreadyOpen { .. });
    let _ = matches!(error, Error::Expired { .. });
    let _ = matches!(error, Error::NotFound { .. });
    let _ = matches!(error, Error::Closed);
    let _ = ErrorKind::BacklogFull;
    let _ = Error::new(ErrorKind::Invalid, "a message");
    let _ = ErrorKind::Closed;
    let _ = ErrorKind::Conflict;
    let _ = ErrorKind::Corrupt;
    let _ = ErrorKind::Deleted;
    let _ = ErrorKind::Expired;
    let _ = ErrorKind::Full;
    let _ = ErrorKind::Invalid;
    let _ = ErrorKind::Key;
    let _ = ErrorKind::Limit;
    let _ = ErrorKind::NotFound;
    let _ = ErrorKind::NotLeader;
    let _ = ErrorKind::OutOfRange;
    let _ = ErrorKind::TooLarge;
    let _ = ErrorKind::Unavailable;
    let _ = ErrorKind::Unconfirmed;
}

fn cluster<S: strandline_cluster::Service>(new: fn() -> strandline_cluster::Builder, service: S) {
    use strandline_cluster::{Builder, Client, Cluster, TopicConfig, WriteId};
    let _ = Cluster::builder;
    let _ = Cluster::ready;
    let _ = Cluster::stopped;
    let _ = Cluster::changes;
    let _ = Cluster::create_topic;
    let _ = Cluster::set_policy;
    let _ = Cluster::set_limits;
    let _ = Cluster::set_groups;
    let _ = Cluster::set_partitions;
    let _ = Cluster::set_copies;
    let _ = Cluster::delete_topic;
    let _ = Cluster::leader;
    let _ = Cluster::log;
    let _ = Cluster::consumer;
    let _ = Cluster::table;
    let _ = Cluster::append_once;
    let _ = Cluster::stop;
    let _ = Cluster::caller;
    let _ = strandline_cluster::Caller::require_operator;
    let _ = Builder::operators(new(), ["client"]);
    let _ = Builder::connections_max;
    let _ = Builder::directory(new(), Path::new("raft"));
    let _ = Builder::service(new(), service);
    let _ = async |client: &mut Client| Client::call::<()>(client, &()).await;
    let _ = TopicConfig::with_groups(TopicConfig::new(1), ["workers"]);
    let _ = TopicConfig::with_copies;
    let _ = TopicConfig::with_placement(TopicConfig::new(1), "jobs");
    let _ = WriteId::first().next();
    let _ = strandline_cluster::generate_certificates;
    let _: Option<strandline_cluster::cli::Operation> = None;
}

fn raft<C: openraft::RaftTypeConfig>() {
    use strandline_openraft::{Group, Groups, Snapshots};
    let _: fn(&Groups<C>, u64) -> Group<C> = Groups::group;
    let _ = async |store: &strandline::Store, topic: &strandline::Topic| -> std::io::Result<Groups<C>> {
        Groups::open(store, topic, strandline::LogOptions::default()).await
    };
    let _ = |groups: &Groups<C>, entry: &C::Entry| Groups::check(groups, entry);
    #[expect(deprecated, reason = "the manual of 0.1.7 shows the call")]
    let _ = async |group: &Group<C>| Group::recover(group, None).await;
    let _ = Snapshots::open;
}

fn engine<H: strandline::Host>(config: &strandline::Config) {
    use strandline::{Config, Follower, ForeignBatch, Log, MultiAppend, ReplicaUpdate, Store, StoredBatch};
    let _ = |options: strandline::Options| Store::open_with(options);
    let _ = |options: strandline::Options| Store::open_driven(options, drop);
    let _ = |config: Config| Store::open(config);
    let _ = Store::log;
    let _ = Store::shard_of;
    let _ = Store::close;
    let _ = Store::take_linked_key_files;
    let _ = Config::shards_for_host;
    let _ = fields!(config, Config::layout, Config::host, Config::host_fields, Config::field_rule);
    let _ = (H::register, H::lookup, H::forget);
    let _: Option<(MultiAppend, ForeignBatch, strandline::Table)> = None;
    let _ = Log::pin;
    let _ = Log::table;
    let _ = Log::read;
    let _ = Log::follow;
    let _ = Log::offset_at;
    let _ = Log::is_available;
    let _ = Log::append_in_order;
    let _ = Log::truncate_to;
    let _ = Log::seal_at;
    let _ = Log::reset;
    let _ = Log::replica_position;
    let _ = Log::fetch_for_replica;
    let _ = Log::replicate;
    let _ = Log::begin_epoch;
    let _ = Log::append_in_epoch;
    let _ = Log::set_high_watermark;
    let _ = Log::advance_high_watermark;
    let _ = ReplicaUpdate::matched;
    let _ = ReplicaUpdate::to_bytes;
    let _ = StoredBatch::detached;
    let _ = Follower::past_durable;
}

fn engine_errors(error: &strandline::AppendError) {
    use strandline::{AppendError, OpenError, ReadError, ReplicationError};
    let _ = matches!(error, AppendError::BacklogFull { .. });
    let _ = matches!(error, AppendError::DiskAlmostFull { .. });
    let _ = matches!(error, AppendError::DiskFull { .. });
    let _ = matches!(error, AppendError::Failed { .. });
    let _ = matches!(error, AppendError::Host { .. });
    let _ = matches!(error, AppendError::Keyless { .. });
    let _ = matches!(error, AppendError::Latched { .. });
    let _ = matches!(error, AppendError::Overloaded { .. });
    let _ = matches!(error, AppendError::Prepare { .. });
    let _ = matches!(error, AppendError::TooManyOpen { .. });
    let _ = matches!(error, AppendError::Truncating { .. });
    let _ = matches!(error, AppendError::ShardGone);
    let _ = AppendError::is_backlog_full;
    let _ = |error| matches!(error, ReadError::Corrupt { .. } | ReadError::OutOfRange { .. });
    let _ = |error| matches!(error, OpenError::UnknownData { .. });
    let _ = |error| matches!(error, ReplicationError::Diverged { .. });
}

fn workers(queue: &strandline_embed::Queue, job: strandline_embed::Job) {
    use strandline_embed::{Consumer, ErrorKind, Job, Queue, QueueConfig, Seek, Strandline, Workers};
    let _ = Strandline::queue;
    let _ = strandline_cluster::Cluster::queue;
    let _ = Queue::counts;
    let _ = Queue::dead_letters;
    let _ = Queue::send_back;
    let _ = Queue::logs(queue);
    let _ = Workers::next;
    let _ = Queue::send;
    let _ = Job::ack;
    let _ = |job: Job| job.retry("");
    let _ = Job::ack_with;
    let _ = Job::attempt;
    let _ = Job::extend;
    let _ = |job: Job| job.reject("");
    let _ = job.retry_after(Default::default(), "");
    let _ = QueueConfig::new(["group"]).with_backoff([]);
    let _ = QueueConfig::with_lease;
    let _ = QueueConfig::with_attempts;
    let _ = QueueConfig::with_dead_letters;
    let _ = QueueConfig::with_ordered_keys;
    let _ = QueueConfig::with_in_flight_max;
    let _ = QueueConfig::with_send_timeout;
    let _ = QueueConfig::with_partitions;
    let _ = QueueConfig::with_policy;
    let _ = QueueConfig::with_placement;
    let _ = Consumer::recv_many;
    let _ = Consumer::into_stream;
    let _ = |consumer: &mut Consumer| consumer.seek(Seek::End);
    let _ = ErrorKind::Fenced;
}

fn sweeper() {
    use strandline_sweeper::node::Node;
    use strandline_sweeper::pass::Sweep;
    use strandline_sweeper::pins::PinBoard;
    use strandline_sweeper::preview::Preview;
    use strandline_sweeper::schedule::Sweeper;
    let _ = Node::attach;
    let _ = Node::recover;
    let _ = Sweeper::start_with_pins;
    let _ = Sweeper::nudge;
    let _ = Sweeper::pins;
    let _ = PinBoard::hold;
    let _ = Preview::in_detail;
    let _ = Preview::pending;
    let _ = Sweep::pass_in_detail;
}

fn admin(service: strandline_ops::desk::AdminService) {
    use strandline_ops::desk::AdminService;
    use strandline_ops::http::{AdminServer, HttpApi};
    use strandline_ops::settings::Settings;
    let _ = AdminService::with_consumers(service, Vec::new);
    let _ = AdminServer::start;
    let _ = HttpApi::router;
    let _ = Settings::options;
    let _ = strandline_ops::startup::read_tokens;
    let _: Option<strandline_ops::wire::Previewed> = None;
}
