// Kafka's log cleaner on the workload `compact` of `strandline-peers calls`, with a broker's defaults but without the broker.
// Arguments: DIRECTORY MIB KEYS VALUE_BYTES. It prints its figures as one line of JSON. It needs Java 25.
//
// A smaller log is cleaned first, so that the JIT has compiled the cleaner. The measured log is in the page cache, as Kafka's
// recent segments usually are.

import org.apache.kafka.common.compress.Compression;
import org.apache.kafka.common.record.internal.MemoryRecords;
import org.apache.kafka.common.record.internal.SimpleRecord;
import org.apache.kafka.common.utils.Time;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.server.util.KafkaScheduler;
import org.apache.kafka.storage.internals.log.Cleaner;
import org.apache.kafka.storage.internals.log.CleanerConfig;
import org.apache.kafka.storage.internals.log.LogConfig;
import org.apache.kafka.storage.internals.log.LogDirFailureChannel;
import org.apache.kafka.storage.internals.log.LogToClean;
import org.apache.kafka.storage.internals.log.ProducerStateManagerConfig;
import org.apache.kafka.storage.internals.log.SkimpyOffsetMap;
import org.apache.kafka.storage.internals.log.UnifiedLog;
import org.apache.kafka.storage.internals.utils.Throttler;
import org.apache.kafka.storage.log.metrics.BrokerTopicStats;

static final int BATCH_BYTES = 16 << 10;
// A broker's default. That of `CleanerConfig` is only 4 MiB.
static final int DEDUPE_BYTES = 128 << 20;
static final int WARM_UP_MIB = 64;

UnifiedLog create(File directory) throws Exception {
    var scheduler = new KafkaScheduler(1);
    scheduler.startup();
    var config = new LogConfig(Map.of("cleanup.policy", "compact"));
    var producers = new ProducerStateManagerConfig(86_400_000, false);
    return UnifiedLog.create(directory, config, 0, 0, scheduler, new BrokerTopicStats(), Time.SYSTEM, 60_000, producers,
        600_000, new LogDirFailureChannel(1), true, Optional.empty());
}

UnifiedLog fill(File directory, int mib, int keys, int valueBytes) throws Exception {
    var log = create(directory);
    var random = new Random(0);
    var value = new byte[valueBytes];
    random.nextBytes(value);
    var records = new SimpleRecord[BATCH_BYTES / valueBytes];
    for (long bytes = 0; bytes < (long) mib << 20; bytes += records.length * valueBytes) {
        for (int index = 0; index < records.length; index++) {
            var key = ByteBuffer.allocate(16).putLong(8, random.nextInt(keys)).array();
            records[index] = new SimpleRecord(key, value);
        }
        log.appendAsLeader(MemoryRecords.withRecords(Compression.NONE, records), 0);
    }
    log.roll();
    log.updateHighWatermark(log.logEndOffset());
    log.flush(false);
    return log;
}

Cleaner cleaner() throws Exception {
    var config = new CleanerConfig(true);
    var offsets = new SkimpyOffsetMap(DEDUPE_BYTES, config.hashAlgorithm());
    var throttler = new Throttler(config.maxIoBytesPerSecond, 300, "cleaner-io", "bytes", Time.SYSTEM);
    return new Cleaner(0, offsets, config.ioBufferSize / 2, config.maxMessageSize, config.dedupeBufferLoadFactor, throttler,
        Time.SYSTEM, _ -> {});
}

void clean(Cleaner cleaner, UnifiedLog log) throws Exception {
    long end = log.logEndOffset();
    if (cleaner.clean(new LogToClean(log, 0, end, false)).getKey() != end) {
        throw new IllegalStateException("the pass has not compacted the whole log");
    }
}

void verify(UnifiedLog log) {
    var keys = new HashSet<ByteBuffer>();
    for (var segment : log.logSegments()) {
        for (var record : segment.log().records()) {
            if (!keys.add(ByteBuffer.wrap(Utils.toArray(record.key())))) {
                throw new IllegalStateException("record " + record.offset() + " repeats a key");
            }
        }
    }
}

double cpuMicroseconds() {
    return ProcessHandle.current().info().totalCpuDuration().orElseThrow().toNanos() / 1e3;
}

void measure(String directory, int mib, int keys, int valueBytes) throws Exception {
    var cleaner = cleaner();
    clean(cleaner, fill(new File(directory, "warm-0"), Math.min(mib, WARM_UP_MIB), keys, valueBytes));

    var log = fill(new File(directory, "state-0"), mib, keys, valueBytes);
    double cpuBefore = cpuMicroseconds();
    long started = System.nanoTime();
    clean(cleaner, log);
    double us = (System.nanoTime() - started) / 1e3;
    double cpu = cpuMicroseconds() - cpuBefore;
    verify(log);
    var figures = "{\"rate\":%f,\"p50_us\":%f,\"p99_us\":%f,\"cpu_us\":%f}%n";
    System.out.printf(Locale.ROOT, figures, mib * 1e6 / us, us, us, cpu / mib);
}

void main(String[] arguments) throws Exception {
    System.setProperty("org.slf4j.simpleLogger.defaultLogLevel", "error");
    measure(arguments[0], Integer.parseInt(arguments[1]), Integer.parseInt(arguments[2]), Integer.parseInt(arguments[3]));
    // Kafka's threads would keep the process alive.
    System.exit(0);
}
