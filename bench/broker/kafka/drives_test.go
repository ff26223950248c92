package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	recordInterval = 40 * time.Millisecond
	// Large enough that a sticky partitioner moves on every few records.
	paddedBytes = 8 << 10
	// The records that a verdict rests on. They span two of franz-go's Metadata requests.
	windowRecords = 300
	routeTimeout  = 90 * time.Second
)

// The percentage of records that a client stores with half of the partitions on the bad drive, if it is not 100.
// The manual lists these clients, and says that they do not avoid a drive of Kafka's either.
var partialShares = map[string]int{
	"kafka-go":         50, // Its balancers ignore leaders.
	"librdkafka":       65, // 75 on average: if its random partition has no leader, it picks once more.
	"librdkafka-2.6":   40, // 50 on average: it ignores a change of leader within an epoch.
	"kafka-python-2.0": 40, // 50 on average: KAFKA_STORAGE_ERROR does not make it refresh its metadata.
}

// Each breaks the drive that is mounted at a directory, and returns its repair.
var driveFaults = map[string]func(drive string) (repair func() error){
	"offline": func(drive string) func() error {
		data := filepath.Join(drive, "data")
		if err := os.Rename(data, data+".away"); err != nil {
			panic(err)
		}
		return func() error { return os.Rename(data+".away", data) }
	},
	"full": func(drive string) func() error {
		filler := must(os.Create(filepath.Join(drive, "filler")))
		defer filler.Close()
		block := make([]byte, 1<<20)
		for {
			if _, err := filler.Write(block); err != nil {
				return func() error { return os.Remove(filler.Name()) }
			}
		}
	},
}

// Records without a key go to the healthy drive, whether their producer started before the other drive's fault or after.
func TestProducersAvoidABadDrive(t *testing.T) {
	for fault, inject := range driveFaults {
		t.Run(fault, func(t *testing.T) {
			server, drive := startOnTwoDrives(t, "strandline")
			var repair func() error
			streams := produceAround(t, server.address, producers, func() { repair = inject(drive) })
			checkShares(t, streams)
			if fault == "full" {
				checkFranzGoReadsFullDrive(t, server.address, drive)
				checkSaramaReconnects(t, server, streams)
			}
			if err := repair(); err != nil {
				t.Fatal(err)
			}
			checkAllStored(t, streams, "after the repair")
		})
	}
	t.Run("kafka", func(t *testing.T) {
		clients := map[string]producer{}
		for name := range partialShares {
			clients[name] = producers[name]
		}
		server, drive := startOnTwoDrives(t, "kafka")
		checkShares(t, produceAround(t, server.address, clients, func() { driveFaults["full"](drive) }))
	})
}

// produceAround starts each client on the topic CLIENT.before, injects the fault, and starts it on CLIENT.after too.
func produceAround(t *testing.T, address string, clients map[string]producer, inject func()) (streams []*stream) {
	admin := kadm.NewClient(must(kgo.NewClient(kgo.SeedBrokers(address))))
	for name := range clients {
		must(admin.CreateTopic(t.Context(), 4, 1, nil, name+".before"))
		must(admin.CreateTopic(t.Context(), 4, 1, nil, name+".after"))
	}
	admin.Close()
	for name, client := range clients {
		streams = append(streams, startStream(t, client, address, name+".before"))
	}
	checkAllStored(t, streams, "before the fault")
	inject()
	for _, stream := range streams {
		stream.skipSent()
	}
	for name, client := range clients {
		streams = append(streams, startStream(t, client, address, name+".after"))
	}
	slices.SortFunc(streams, func(a, b *stream) int { return strings.Compare(a.topic, b.topic) })
	return streams
}

func checkAllStored(t *testing.T, streams []*stream, when string) {
	for _, stream := range streams {
		stream.skipSent()
	}
	deadline := time.Now().Add(routeTimeout)
	for _, stream := range streams {
		if !stream.await(50, 50, deadline) {
			t.Errorf("%s loses records %s: %s", stream.topic, when, stream)
		}
	}
}

func checkShares(t *testing.T, streams []*stream) {
	deadline := time.Now().Add(routeTimeout)
	for _, stream := range streams {
		share, isPartial := partialShares[strings.TrimSuffix(stream.topic, filepath.Ext(stream.topic))]
		if !isPartial {
			share = 100
		}
		if !stream.await(windowRecords*share/100, windowRecords, deadline) {
			t.Errorf("%s stores under %d%% of its records", stream.topic, share)
		}
	}
	for _, stream := range streams {
		t.Logf("%s: %s", stream.topic, stream)
		// This also shows that the fault took effect.
		_, isPartial := partialShares[strings.TrimSuffix(stream.topic, ".before")]
		if isPartial && stream.await(windowRecords, windowRecords, time.Now()) {
			t.Errorf("%s avoids the drive: update the manual", stream.topic)
		}
	}
}

// The consumer has the producers' address and client ID, so its first Metadata response hides its only partition.
func checkFranzGoReadsFullDrive(t *testing.T, address, drive string) {
	const topic = "franz-go-round-robin.before"
	files := must(filepath.Glob(filepath.Join(drive, "data", topic+"-r*")))
	_, name, _ := strings.Cut(filepath.Base(files[0]), topic+"-r")
	partitions := map[int32]kgo.Offset{int32(name[0] - '0'): kgo.NewOffset().AtStart()}
	consumer := must(kgo.NewClient(kgo.SeedBrokers(address), kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: partitions})))
	defer consumer.Close()
	ctx, cancel := context.WithTimeout(t.Context(), routeTimeout)
	defer cancel()
	if fetches := consumer.PollFetches(ctx); fetches.NumRecords() == 0 {
		t.Errorf("franz-go cannot read the full drive: %v", fetches.Err())
	}
}

// If every Metadata response hid the full drive, Sarama would not resume the healthy partitions either.
func checkSaramaReconnects(t *testing.T, server *process, streams []*stream) {
	if err := server.restart(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	var saramas []*stream
	for _, stream := range streams {
		if strings.HasPrefix(stream.topic, "sarama") {
			stream.skipSent()
			saramas = append(saramas, stream)
		}
	}
	checkShares(t, saramas)
}

func mountDrive(t *testing.T) string {
	drive := t.TempDir()
	if err := syscall.Mount("tmpfs", drive, "tmpfs", 0, "size=1g"); err != nil {
		t.Skipf("cannot mount a file system: %v", err)
	}
	t.Cleanup(func() { syscall.Unmount(drive, syscall.MNT_DETACH) })
	return drive
}

func startOnTwoDrives(t *testing.T, kind string) (server *process, secondDrive string) {
	drives := []string{mountDrive(t), mountDrive(t)}
	first := filepath.Join(drives[0], "data")
	second := filepath.Join(drives[1], "data")
	if kind == "kafka" {
		server = must(start(kind, drives[0], "log.dirs="+first+","+second))
		t.Cleanup(server.stop)
		return server, drives[1]
	}
	ports := must(unusedPorts())
	command := must(prepareStrandline(drives[0], ports, []string{`segment_bytes = "4MiB"`, "shards = 1"}))
	server = &process{
		address: ports.client,
		command: append(command.Args, "--data", second),
		logPath: filepath.Join(drives[0], "server.log"),
	}
	if err := server.launch(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(server.stop)
	return server, drives[1]
}

// stream sends numbered records at a steady rate, and notes which are acknowledged.
type stream struct {
	topic string
	lock  sync.Mutex
	// By record number.
	acknowledged []bool
	// Earlier records do not count.
	first int
}

func startStream(t *testing.T, client producer, address, topic string) *stream {
	s := &stream{topic: topic}
	send := client(t, address, topic, func(value string) {
		s.lock.Lock()
		defer s.lock.Unlock()
		s.acknowledged[recordNumber(value)] = true
	})
	go func() {
		for number := 0; t.Context().Err() == nil; number++ {
			s.lock.Lock()
			s.acknowledged = append(s.acknowledged, false)
			s.lock.Unlock()
			send(fmt.Sprintf("%*d", paddedBytes, number))
			time.Sleep(recordInterval)
		}
	}()
	return s
}

func (s *stream) skipSent() {
	s.lock.Lock()
	defer s.lock.Unlock()
	s.first = len(s.acknowledged)
}

func (s *stream) results() []bool {
	s.lock.Lock()
	defer s.lock.Unlock()
	return slices.Clone(s.acknowledged[s.first:])
}

// await waits until `needed` of `window` consecutive records are acknowledged.
func (s *stream) await(needed, window int, deadline time.Time) bool {
	for {
		results := s.results()
		for end := window; end <= len(results); end++ {
			if countTrue(results[end-window:end]) >= needed {
				return true
			}
		}
		if time.Now().After(deadline) {
			return false
		}
		time.Sleep(200 * time.Millisecond)
	}
}

// String lists how many of each hundred records are acknowledged.
func (s *stream) String() string {
	var counts []int
	for results := range slices.Chunk(s.results(), 100) {
		if len(results) == 100 {
			counts = append(counts, countTrue(results))
		}
	}
	return fmt.Sprintf("acknowledged of each 100 records: %v", counts)
}

func countTrue(values []bool) (count int) {
	for _, value := range values {
		if value {
			count++
		}
	}
	return count
}
