package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// A client that others block waits for a timeout of 30 s. This threshold is far below that, and far above normal.
const blockedAfter = 10 * time.Second

// dial opens a plain connection that ends with the session.
func (s *session) dial() net.Conn {
	socket := must(net.Dial("tcp", s.address))
	context.AfterFunc(s.ctx, func() { socket.Close() })
	return socket
}

func encode(request kmsg.Request) []byte {
	return kmsg.NewRequestFormatter().AppendRequest(nil, request, 1)
}

func largeRecord() *kgo.Record {
	return &kgo.Record{Value: make([]byte, 900_000)}
}

// besideConsumers checks a healthy consumer beside others that fetch the whole backlog and then behave as given.
func (s *session) besideConsumers(count int, behave func(net.Conn)) {
	s.create()
	for range 40 {
		require(s.produce(largeRecord()))
	}
	partition := kmsg.NewFetchRequestTopicPartition()
	partition.PartitionMaxBytes = 50 << 20
	fetch := kmsg.NewPtrFetchRequest()
	fetch.Version = 11
	fetch.Topics = []kmsg.FetchRequestTopic{{Topic: s.name, Partitions: []kmsg.FetchRequestTopicPartition{partition}}}
	for range count {
		socket := s.dial()
		for range 8 {
			must(socket.Write(encode(fetch)))
		}
		go behave(socket)
	}
	time.Sleep(time.Second)
	consumer := s.newClient(kgo.ConsumeTopics(s.name))
	defer consumer.Close()
	ctx, cancel := context.WithTimeout(s.ctx, blockedAfter)
	defer cancel()
	records := 0
	for records < 40 && ctx.Err() == nil {
		records += consumer.PollFetches(ctx).NumRecords()
	}
	s.await("records read beside "+s.name+" consumers", "40", func() string { return fmt.Sprint(records) })
}

func stalledConsumers(s *session) {
	s.besideConsumers(16, func(net.Conn) {})
}

func slowConsumers(s *session) {
	s.besideConsumers(40, func(socket net.Conn) {
		for s.ctx.Err() == nil {
			io.CopyN(io.Discard, socket, 50_000)
			time.Sleep(50 * time.Millisecond)
		}
	})
}

func stalledProducers(s *session) {
	s.create()
	produce := kmsg.NewPtrProduceRequest()
	produce.Version = 7
	produce.Topics = []kmsg.ProduceRequestTopic{{Topic: s.name, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: make([]byte, 1_000_000)}}}}
	for range 150 {
		must(s.dial().Write(encode(produce)[:70_000]))
	}
	time.Sleep(time.Second)
	started := time.Now()
	s.observe("produce beside stalled producers", outcome(s.produce(largeRecord())), time.Since(started) < blockedAfter)
}

func closingClients(s *session) {
	s.create()
	require(s.admin.CommitAllOffsets(s.ctx, s.name, s.at(0)))
	for offset := range int64(20) {
		commit := kmsg.NewPtrOffsetCommitRequest()
		commit.Version = 7
		commit.Group = s.name
		commit.Topics = []kmsg.OffsetCommitRequestTopic{{Topic: s.name, Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: offset}}}}
		socket := s.dial()
		must(socket.Write(encode(commit)))
		socket.Close()
		s.await("commit and close", fmt.Sprint(offset), func() string {
			return fmt.Sprint(must(s.admin.FetchOffsets(s.ctx, s.name))[s.name][0].At)
		})
	}
}

func hugeBatch(s *session) {
	s.create()
	producer := s.newClient(kgo.DefaultProduceTopic(s.name), kgo.ManualFlushing(), kgo.MaxBufferedRecords(100_000))
	defer producer.Close()
	now := time.Now()
	for range 90_000 {
		producer.Produce(s.ctx, &kgo.Record{Timestamp: now}, nil)
	}
	require(producer.Flush(s.ctx))
	s.await("records of one huge batch", "90000", func() string { return fmt.Sprint(s.endOffset()) })
}

func hugeSubscription(s *session) {
	s.create()
	s.write(time.Now(), "a=1")
	subscription := kmsg.NewConsumerMemberMetadata()
	for number := range 7_000 {
		subscription.Topics = append(subscription.Topics, fmt.Sprintf("%048d", number))
	}
	join := kmsg.NewPtrJoinGroupRequest()
	join.Group = s.name
	join.InstanceID = &s.name
	join.SessionTimeoutMillis = 10_000
	join.RebalanceTimeoutMillis = 10_000
	join.ProtocolType = "consumer"
	join.Protocols = []kmsg.JoinGroupRequestProtocol{{Name: "range", Metadata: subscription.AppendTo(nil)}}
	joined := must(join.RequestWith(s.ctx, s.client))
	s.observe("join with 7,000 topics", joined.ErrorCode, len(joined.Members[0].ProtocolMetadata))
}

func restartUnderGroup(signal syscall.Signal) func(*session) {
	return func(s *session) {
		s.create()
		s.write(time.Now(), "a=1")
		var assignments atomic.Int32
		member := s.newClient(kgo.ConsumerGroup(s.name), kgo.ConsumeTopics(s.name), kgo.DisableAutoCommit(),
			kgo.SessionTimeout(2*time.Minute), kgo.RetryTimeout(2*time.Minute), kgo.RequestRetries(1_000),
			kgo.OnPartitionsAssigned(func(context.Context, *kgo.Client, map[string][]int32) { assignments.Add(1) }))
		defer member.Close()
		next := func() *kgo.Record {
			for {
				require(s.ctx.Err())
				if records := member.PollRecords(s.ctx, 1).Records(); len(records) > 0 {
					return records[0]
				}
			}
		}
		next()
		require(s.server.restart(signal))
		s.write(time.Now(), "b=1")
		record := next()
		// Kafka can be down for so long that the client gives up its membership.
		if s.kind == "strandline" && (record.Offset != 1 || assignments.Load() != 1) {
			require(fmt.Errorf("offset %d after %d assignments", record.Offset, assignments.Load()))
		}
		s.observe("commit after "+s.name, outcome(member.CommitRecords(s.ctx, record)))
	}
}
