package main

import (
	"errors"
	"fmt"
	"time"

	kafkago "github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func (s *session) at(offset int64) (offsets kadm.Offsets) {
	offsets.Add(kadm.Offset{Topic: s.name, At: offset, LeaderEpoch: 0, Metadata: "note"})
	return offsets
}

func listOffsets(s *session) {
	s.create()
	now := time.Now()
	timestamps := map[string]int64{
		"latest": -1, "earliest": -2, "largest timestamp": -3, "earliest local": -4, "latest tiered": -5,
		"between records": now.UnixMilli() + 1, "after all records": now.Add(time.Hour).UnixMilli(),
	}
	list := func(state string) {
		for name, timestamp := range timestamps {
			partition := kmsg.NewListOffsetsRequestTopicPartition()
			partition.Timestamp = timestamp
			request := kmsg.NewPtrListOffsetsRequest()
			request.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: s.name, Partitions: []kmsg.ListOffsetsRequestTopicPartition{partition}}}
			found := must(request.RequestWith(s.ctx, s.client)).Topics[0].Partitions[0]
			s.observe("ListOffsets "+name+", "+state, "error", found.ErrorCode, "offset", found.Offset)
		}
		dirs := must(s.admin.DescribeAllLogDirs(s.ctx, s.at(0).TopicsSet()))
		dirs.Each(func(dir kadm.DescribedLogDir) { s.observe("DescribeLogDirs has bytes, "+state, dir.Size() > 0) })
	}
	list("empty")
	s.write(now, "a=1")
	s.write(now.Add(2*time.Second), "b=1")
	s.write(now.Add(time.Second), "c=1")
	list("written")
	for _, offset := range []int64{1, 9} {
		deleted := must(s.admin.DeleteRecords(s.ctx, s.at(offset)))[s.name][0]
		s.observe(fmt.Sprint("DeleteRecords below ", offset), outcome(deleted.Err), deleted.LowWatermark)
	}
	list("trimmed")
}

func commits(s *session) {
	s.create()
	s.write(time.Now(), "a=1", "b=1", "c=1")
	require(s.admin.CommitAllOffsets(s.ctx, s.name, s.at(5)))
	commit := must(s.admin.FetchOffsets(s.ctx, s.name))[s.name][0]
	s.observe("commit beyond the end", outcome(commit.Err), commit.At, commit.LeaderEpoch, commit.Metadata)
	s.observe("TopicId", must(s.admin.ListTopics(s.ctx, s.name))[s.name].ID != kadm.TopicID{})
	// The Java consumer resumes at the end of the epoch that it committed.
	var request kadm.OffsetForLeaderEpochRequest
	request.Add(s.name, 0, 0)
	epoch := must(s.admin.OffsetForLeaderEpoch(s.ctx, request))[s.name][0]
	s.observe("end of epoch 0", outcome(epoch.Err), epoch.LeaderEpoch, epoch.EndOffset)
	s.observe("delete a commit", must(s.admin.DeleteOffsets(s.ctx, s.name, s.at(0).TopicsSet())))
	s.observe("fetch a deleted commit", must(s.admin.FetchOffsets(s.ctx, s.name)))
}

func groupLifecycle(s *session) {
	s.create()
	s.write(time.Now(), "a=1", "b=1")
	describeAndDelete := func(state string) {
		group := must(s.admin.DescribeGroups(s.ctx, s.name))[s.name]
		s.observe("describe group, "+state, group.State, group.ProtocolType, len(group.Members))
		s.observe("delete group, "+state, outcome(must(s.admin.DeleteGroups(s.ctx, s.name))[s.name].Err))
	}
	join := func(check string) *kgo.Client {
		member := s.newClient(kgo.ConsumerGroup(s.name), kgo.ConsumeTopics(s.name), kgo.DisableAutoCommit())
		fetches := member.PollRecords(s.ctx, 1)
		require(fetches.Err())
		s.observe(check, fetches.Records()[0].Offset)
		return member
	}
	member := join("first offset of a new group")
	describeAndDelete("joined")
	s.observe("commit by a non-member", outcome(s.admin.CommitAllOffsets(s.ctx, s.name, s.at(1))))
	member.Close()
	describeAndDelete("left")
	describeAndDelete("deleted")
	require(s.admin.CommitAllOffsets(s.ctx, s.name, s.at(1)))
	join("first offset after a commit").Close()
}

// kafkaGoOutcome is outcome for kafka-go's errors.
func kafkaGoOutcome(err error) string {
	if refusal, ok := errors.AsType[kafkago.Error](err); ok {
		return refusal.Title()
	}
	return outcome(err)
}

func unsupportedFeatures(s *session) {
	s.create()
	producer := s.newClient(kgo.TransactionalID(s.name))
	defer producer.Close()
	_, _, err := producer.ProducerID(s.ctx)
	s.observe("transactional.id", outcome(err))
	for _, versions := range must(s.admin.ApiVersions(s.ctx)) {
		_, supported := versions.KeyMaxVersion(kmsg.ConsumerGroupHeartbeat.Int16())
		s.observe("group.protocol=consumer", supported)
	}
	_, err = s.admin.CreateTopic(s.ctx, 1, 3, nil, "replicated")
	s.observe("three replicas", outcome(err))

	transport := &kafkago.Transport{}
	defer transport.CloseIdleConnections()
	client := kafkago.Client{Addr: kafkago.TCP(s.address), Transport: transport}
	acls := must(client.CreateACLs(s.ctx, &kafkago.CreateACLsRequest{ACLs: []kafkago.ACLEntry{{
		ResourceType: kafkago.ResourceTypeTopic, ResourceName: s.name, ResourcePatternType: kafkago.PatternTypeLiteral,
		Principal: "User:reader", Host: "*", Operation: kafkago.ACLOperationTypeRead, PermissionType: kafkago.ACLPermissionTypeAllow,
	}}}))
	s.observe("CreateAcls", kafkaGoOutcome(errors.Join(acls.Errors...)))
	election, err := client.ElectLeaders(s.ctx, &kafkago.ElectLeadersRequest{Topic: s.name, Partitions: []int{0}, Timeout: 10 * time.Second})
	if err == nil {
		for _, partition := range election.PartitionResults {
			err = errors.Join(err, partition.Error)
		}
	}
	s.observe("ElectLeaders", kafkaGoOutcome(err))
}
