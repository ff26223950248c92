package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"runtime/debug"
	"slices"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

const retainedBytes = 1000 << 20

var (
	parentFlag  = flag.String("dir", os.TempDir(), "create the brokers' directories here; they need about 10 GiB")
	roundsFlag  = flag.Uint("rounds", 3, "measurements per broker and workload")
	windowFlag  = flag.Duration("window", 10*time.Second, "length of a measurement")
	warmUpFlag  = flag.Duration("warm-up", 20*time.Second, "load per broker before each workload")
	codecFlag   = flag.String("codec", "none", "none, gzip, snappy, lz4 or zstd; records compress to half")
	onlyFlag    = flag.String("workload", "", "run only this one: keyed, batched or steady")
	codecByName = map[string]kgo.CompressionCodec{"none": kgo.NoCompression(), "gzip": kgo.GzipCompression(),
		"snappy": kgo.SnappyCompression(), "lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression()}
)

var workloads = []workload{
	{topic: "keyed", description: "100 partitions, no linger", partitions: 100, producers: 4, window: 256, sticky: 1},
	{topic: "batched", description: "16 partitions, large batches", partitions: 16, producers: 2, window: 4096, sticky: 64,
		linger: 5 * time.Millisecond},
	{topic: "steady", description: "100 partitions, 20,000 records/s", partitions: 100, producers: 4, window: 8192, sticky: 1,
		interval: 200 * time.Microsecond},
}

type contender struct {
	name     string
	kind     string
	settings []string
	address  string
	admin    *kadm.Client
}

func main() {
	flag.Parse()
	debug.SetGCPercent(800) // The clients share the cores with the broker.
	ctx, _ := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	if err := benchmark(ctx); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func benchmark(ctx context.Context) error {
	selected := slices.DeleteFunc(workloads, func(w workload) bool { return *onlyFlag != "" && w.topic != *onlyFlag })
	codec, isKnown := codecByName[*codecFlag]
	switch {
	case !isKnown:
		return fmt.Errorf("unknown codec %q; see --help", *codecFlag)
	case len(selected) == 0:
		return fmt.Errorf("unknown workload %q; see --help", *onlyFlag)
	case *roundsFlag == 0 || *windowFlag <= 0 || *warmUpFlag <= 0:
		return fmt.Errorf("--rounds, --window and --warm-up must be positive")
	}
	directory, err := os.MkdirTemp(*parentFlag, "strandline-kafka-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(directory)
	// By default Kafka would free nothing for minutes.
	fastRetention := []string{"log.retention.check.interval.ms=2000", "log.segment.delete.delay.ms=1000", "log.initial.task.delay.ms=1000"}
	servers := []*contender{
		{name: "Strandline", kind: "strandline"},
		{name: "Kafka", kind: "kafka", settings: fastRetention},
		{name: "Kafka, syncing", kind: "kafka", settings: append(fastRetention, "log.flush.interval.messages=1")},
	}
	for index, server := range servers {
		running, err := start(server.kind, filepath.Join(directory, fmt.Sprint(index)), server.settings...)
		if err != nil {
			return err
		}
		defer running.stop()
		server.address = running.address
		if server.admin, err = kadm.NewOptClient(kgo.SeedBrokers(server.address)); err != nil {
			return err
		}
		defer server.admin.Close()
	}
	fmt.Println("| workload | broker | records/s | p99 to the consumer, ms |\n|---|---|--:|--:|")
	for _, load := range selected {
		load.codec = codec
		if err := load.alternate(ctx, servers); err != nil {
			return fmt.Errorf("%s: %w", load.topic, err)
		}
	}
	return nil
}

// alternate measures the servers in turn, starting each round with the next one, and prints their rows.
func (w workload) alternate(ctx context.Context, servers []*contender) error {
	limit := retainedBytes / w.partitions
	configs := map[string]*string{"retention.bytes": new(fmt.Sprint(limit)), "segment.bytes": new(fmt.Sprint(limit / 4))}
	for _, server := range servers {
		if _, err := server.admin.CreateTopic(ctx, int32(w.partitions), 1, configs, w.topic); err != nil {
			return fmt.Errorf("%s: %w", server.name, err)
		}
		defer server.admin.DeleteTopic(ctx, w.topic)
	}
	rates := make([][]float64, len(servers))
	latencies := make([][]float64, len(servers))
	duration := *warmUpFlag
	for round := range int(*roundsFlag) + 1 {
		for turn := range servers {
			index := (round + turn) % len(servers)
			// No broker pays for the write-back and retention of the one before it.
			time.Sleep(2 * time.Second)
			syscall.Sync()
			result, err := w.measure(ctx, servers[index], duration)
			if err != nil {
				return fmt.Errorf("%s: %w", servers[index].name, err)
			}
			rates[index] = append(rates[index], result.perSecond)
			latencies[index] = append(latencies[index], result.p99Ms)
		}
		duration = *windowFlag
	}
	for index, server := range servers {
		fmt.Printf("| %s | %s | %s | %s |\n", w.description, server.name, summary(rates[index][1:]), summary(latencies[index][1:]))
	}
	return nil
}

// summary formats the median and the range.
func summary(values []float64) string {
	slices.Sort(values)
	last := len(values) - 1
	return fmt.Sprintf("%.0f (%.0f to %.0f)", (values[last/2]+values[(last+1)/2])/2, values[0], values[last])
}
