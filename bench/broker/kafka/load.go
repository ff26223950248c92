package main

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	mathrand "math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	recordBytes = 1024
	// A broker that needs longer to deliver what it has acknowledged fails the run.
	drainLimit = 2 * time.Minute
)

type workload struct {
	topic       string
	description string
	partitions  int
	producers   int
	window      int // Unacknowledged records per producer.
	sticky      int // Consecutive records to one partition.
	linger      time.Duration
	interval    time.Duration // Between a producer's records. Zero means as fast as the window allows.
	codec       kgo.CompressionCodec
}

type sample struct {
	perSecond float64 // Delivered records. Those that expired unread do not count.
	p99Ms     float64 // From when a record was due until its delivery.
}

// measure runs the producers for the duration, and one consumer until it has caught up.
func (w workload) measure(ctx context.Context, server *contender, duration time.Duration) (sample, error) {
	ctx, cancel := context.WithTimeout(ctx, duration+drainLimit)
	defer cancel()
	ends, err := server.admin.ListEndOffsets(ctx, w.topic)
	if err = errors.Join(err, ends.Error()); err != nil {
		return sample{}, err
	}
	consumer, err := kgo.NewClient(kgo.SeedBrokers(server.address), kgo.ConsumePartitions(ends.KOffsets()),
		kgo.FetchMaxWait(500*time.Millisecond))
	if err != nil {
		return sample{}, err
	}
	defer consumer.Close()
	positions := make([]int64, w.partitions)
	ends.Each(func(end kadm.ListedOffset) { positions[end.Partition] = end.Offset })

	started := time.Now()
	var unread atomic.Int64
	var latencies []time.Duration
	var reading sync.WaitGroup
	reading.Go(func() {
		for ctx.Err() == nil {
			for record := range consumer.PollFetches(ctx).RecordsAll() {
				latencies = append(latencies, time.Since(started)-time.Duration(binary.BigEndian.Uint64(record.Value)))
				unread.Add(positions[record.Partition] - record.Offset - 1)
				positions[record.Partition] = record.Offset + 1
			}
		}
	})
	finished := make(chan error)
	for range w.producers {
		go func() { finished <- w.send(ctx, server.address, started, duration, &unread) }()
	}
	for range w.producers {
		err = errors.Join(err, <-finished)
	}
	for ; err == nil && unread.Load() > 0; err = ctx.Err() {
		time.Sleep(time.Millisecond)
	}
	elapsed := time.Since(started)
	cancel()
	reading.Wait()
	if err != nil || len(latencies) == 0 {
		return sample{}, errors.Join(errors.New("not all records were delivered"), err)
	}
	slices.Sort(latencies)
	return sample{float64(len(latencies)) / elapsed.Seconds(), latencies[len(latencies)*99/100].Seconds() * 1e3}, nil
}

// send is one idempotent producer with acks=all. Each record starts with the time at which it was due.
func (w workload) send(ctx context.Context, address string, started time.Time, duration time.Duration, unread *atomic.Int64) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(address), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerLinger(w.linger), kgo.ProducerBatchCompression(w.codec), kgo.BrokerMaxWriteBytes(1<<20))
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	buffers := make(chan []byte, w.window)
	for buffer := range slices.Chunk(make([]byte, w.window*recordBytes), recordBytes) {
		rand.Read(buffer[:recordBytes/2])
		buffers <- buffer
	}
	acknowledged := func(record *kgo.Record, err error) {
		if err != nil {
			fail(err)
		}
		buffers <- record.Value
	}
	// Closing fails the records in flight, which returns their buffers.
	defer context.AfterFunc(ctx, client.Close)()
	var partition int32
	for count := 0; time.Since(started) < duration && ctx.Err() == nil; count++ {
		if count%w.sticky == 0 {
			partition = mathrand.Int32N(int32(w.partitions))
		}
		record := &kgo.Record{Topic: w.topic, Partition: partition, Value: <-buffers}
		due := time.Since(started)
		if w.interval > 0 {
			due = time.Duration(count) * w.interval
			time.Sleep(time.Until(started.Add(due)))
		}
		binary.BigEndian.PutUint64(record.Value, uint64(due))
		unread.Add(1)
		client.Produce(context.Background(), record, acknowledged)
	}
	return errors.Join(client.Flush(ctx), context.Cause(ctx))
}
