package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	kafkago "github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

func recordSizes(s *session) {
	s.create("cleanup.policy=compact")
	s.observe("keyless record", outcome(s.produce(kgo.StringRecord("1"))))
	for _, limit := range []string{"1048588", "2097152", "8388608"} {
		require(s.alter(kadm.SetConfig, "max.message.bytes", &limit))
		s.await("size limit "+limit, limit, func() string { return *s.configs()["max.message.bytes"].Value })
		time.Sleep(time.Second) // Kafka describes a setting before its log applies it.
		for _, size := range []int{1e6, 2e6, 8e6, 9e6} {
			err := s.produce(kgo.KeySliceRecord([]byte("a"), make([]byte, size)))
			s.observe(fmt.Sprintf("produce %d bytes with limit %s", size, limit), outcome(err))
		}
	}
}

func timestampLimits(s *session) {
	s.create("message.timestamp.after.max.ms=3600000", "message.timestamp.before.max.ms=3600000")
	for _, shift := range []time.Duration{-2 * time.Hour, -time.Minute, time.Minute, 2 * time.Hour} {
		s.observe("timestamp shifted by "+shift.String(), outcome(s.produce(&kgo.Record{Timestamp: time.Now().Add(shift)})))
	}
}

// Age counts from the records' timestamps, not from when they were written.
func retentionByAge(s *session) {
	s.create("retention.ms=3600000", "segment.ms=1000")
	s.write(time.Now().Add(-2*time.Hour), "a=1", "b=1")
	s.await("old records expire", "2", func() string { return fmt.Sprint(s.startOffset()) })
	s.write(time.Now(), "c=1")
	time.Sleep(5 * time.Second)
	s.observe("recent records stay", s.read())
}

// Each record fills a segment, and three are the fewest that reach the limit.
func retentionBySize(s *session) {
	s.create("retention.bytes=250000", "segment.ms=1000")
	for range 5 {
		s.write(time.Now(), "a="+strings.Repeat("x", 100_000))
		time.Sleep(4 * time.Second)
	}
	s.await("the size limit is a floor", "2", func() string { return fmt.Sprint(s.startOffset()) })
}

func lastTombstone(s *session) {
	s.create("cleanup.policy=compact", "segment.ms=1000", "delete.retention.ms=1000", "min.cleanable.dirty.ratio=0.01")
	s.write(time.Now(), "a=1", "b=1")
	time.Sleep(3 * time.Second)
	s.write(time.Now(), "b")
	time.Sleep(12 * time.Second)
	// Whether b=1 is still there depends on when the server rolls an idle segment.
	s.await("a log that ends in a tombstone", "0:a=1 2:b=", func() string { return strings.Replace(s.read(), "1:b=1 ", "", 1) })
	s.await("the tombstone expires", "0:a=1 3:c=1", func() string {
		// Kafka cleans again only after new segments, so keep adding them.
		key := 'c' + rune(s.endOffset()-3)
		s.write(time.Now(), string(key)+"=1")
		time.Sleep(time.Second)
		return strings.Join(strings.Fields(s.read())[:2], " ")
	})
}

func compactionLag(s *session) {
	s.create("cleanup.policy=compact", "min.compaction.lag.ms=25000", "max.compaction.lag.ms=30000")
	written := time.Now()
	s.write(written, "a=1", "a=2")
	time.Sleep(time.Until(written.Add(18 * time.Second)))
	s.observe("before the minimum lag", s.read())
	time.Sleep(time.Until(written.Add(33 * time.Second)))
	s.write(time.Now(), "b=1") // Makes Kafka roll the segment.
	time.Sleep(time.Until(written.Add(43 * time.Second)))
	s.observe("after the maximum lag", s.read())
}

// read lists the topic's records as OFFSET:KEY=VALUE. It uses kafka-go, which does not hide control records.
func (s *session) read() string {
	end := s.endOffset()
	reader := kafkago.NewReader(kafkago.ReaderConfig{Brokers: []string{s.address}, Topic: s.name, MaxWait: time.Second})
	defer reader.Close()
	ctx, cancel := context.WithTimeout(s.ctx, 10*time.Second)
	defer cancel()
	var records []string
	for reader.Offset() < end {
		record, err := reader.ReadMessage(ctx)
		if err != nil {
			panic(fmt.Sprintf("read %q but did not reach offset %d: %v", records, end, err))
		}
		records = append(records, fmt.Sprintf("%d:%s=%s", record.Offset, record.Key, record.Value))
	}
	return strings.Join(records, " ")
}
