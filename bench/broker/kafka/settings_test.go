package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Values to try besides Kafka's default and "invalid". Each of Kafka's topic settings needs an entry.
var settingValues = map[string]string{
	"cleanup.policy":                          "compact compact,delete",
	"compression.gzip.level":                  "5",
	"compression.lz4.level":                   "5",
	"compression.zstd.level":                  "5",
	"compression.type":                        "uncompressed gzip snappy lz4 zstd",
	"delete.retention.ms":                     "0 1000 -2",
	"errors.deadletterqueue.group.enable":     "true",
	"file.delete.delay.ms":                    "1000",
	"flush.messages":                          "1",
	"flush.ms":                                "1000",
	"follower.replication.throttled.replicas": "0:1",
	"index.interval.bytes":                    "8192",
	"leader.replication.throttled.replicas":   "0:1",
	"local.retention.bytes":                   "1048576 -3",
	"local.retention.ms":                      "3600000 -3",
	"max.compaction.lag.ms":                   "30000 -2",
	"max.decompressed.message.bytes":          "1048576",
	"max.message.bytes":                       "2097152 8388608 16777216 -1",
	"message.timestamp.after.max.ms":          "1000 -1",
	"message.timestamp.before.max.ms":         "1000 -1",
	"message.timestamp.type":                  "LogAppendTime",
	"min.cleanable.dirty.ratio":               "0.01 2",
	"min.compaction.lag.ms":                   "25000 -2",
	"min.insync.replicas":                     "2 0",
	"preallocate":                             "true",
	"remote.copy.lag.bytes":                   "1048576",
	"remote.copy.lag.ms":                      "1000",
	"remote.log.copy.disable":                 "true",
	"remote.log.delete.on.disable":            "true",
	"remote.storage.enable":                   "true",
	"retention.bytes":                         "0 1048576",
	"retention.ms":                            "-1 0 1000 -2",
	"segment.bytes":                           "3000000 1024 1",
	"segment.index.bytes":                     "1048576",
	"segment.jitter.ms":                       "1000",
	"segment.ms":                              "1000 3600000 0",
	"unclean.leader.election.enable":          "true",
}

// Strandline stores these without using or validating them. The guide lists them as one difference.
var ignoredSettings = []string{
	"errors.deadletterqueue.group.enable", "file.delete.delay.ms", "follower.replication.throttled.replicas",
	"index.interval.bytes", "leader.replication.throttled.replicas", "preallocate", "segment.index.bytes",
	"segment.jitter.ms", "unclean.leader.election.enable",
}

func topicDefaults(address string) map[string]string {
	s := connect(address, "template")
	defer s.close()
	s.create()
	defaults := map[string]string{}
	for name, config := range s.configs() {
		defaults[name] = config.MaybeValue()
	}
	return defaults
}

func byName(resources kadm.ResourceConfigs) map[string]kadm.Config {
	require(resources[0].Err)
	configs := map[string]kadm.Config{}
	for _, config := range resources[0].Configs {
		configs[config.Key] = config
	}
	return configs
}

func (s *session) configs() map[string]kadm.Config {
	return byName(must(s.admin.DescribeTopicConfigs(s.ctx, s.name)))
}

func (s *session) alter(op kadm.IncrementalOp, name string, value *string) error {
	return must(s.admin.AlterTopicConfigs(s.ctx, []kadm.AlterConfig{{Op: op, Name: name, Value: value}}, s.name))[0].Err
}

// readBack waits for a setting to be set or unset, because Kafka applies a change after it responds.
func (s *session) readBack(name string, wantSet bool) (config kadm.Config) {
	eventually(3*time.Second, func() bool {
		config = s.configs()[name]
		return (config.Source == kmsg.ConfigSourceDynamicTopicConfig) == wantSet
	})
	return config
}

func describe(config kadm.Config) string {
	return fmt.Sprint(config.MaybeValue(), " ", config.Source)
}

func topicSettings(s *session) {
	s.create()
	defaults := s.configs()
	for name, config := range defaults {
		s.observe("default "+name, config.MaybeValue())
	}
	for _, name := range slices.Sorted(maps.Keys(s.kafkaDefaults)) {
		if settingValues[name] == "" {
			panic("add " + name + " to settingValues")
		}
		s.observe("delete unset "+name, outcome(s.alter(kadm.DeleteConfig, name, nil)))
		s.trySetting("set Kafka's default "+name, name, s.kafkaDefaults[name], defaults[name])
		invalid := "invalid " + name
		if slices.Contains(ignoredSettings, name) {
			invalid = "ignored " + name
		}
		s.trySetting(invalid, name, "invalid", defaults[name])
		for value := range strings.FieldsSeq(settingValues[name]) {
			s.trySetting(name+"="+value, name, value, defaults[name])
		}
	}
	s.observe("unknown setting", outcome(s.alter(kadm.SetConfig, "no.such.setting", new("1"))))
}

// trySetting sets a value, reads it back and deletes it.
func (s *session) trySetting(check, name, value string, original kadm.Config) {
	if err := s.alter(kadm.SetConfig, name, &value); err != nil {
		s.observe(check, outcome(err))
		return
	}
	s.observe(check, describe(s.readBack(name, true)))
	require(s.alter(kadm.DeleteConfig, name, nil))
	if restored := describe(s.readBack(name, false)); restored != describe(original) {
		panic(fmt.Sprintf("deleting %s left %s, not %s", name, restored, describe(original)))
	}
}

func createWithKafkaDefaults(s *session) {
	var settings []string
	for name, value := range s.kafkaDefaults {
		settings = append(settings, name+"="+value)
	}
	s.create(settings...)
	configs := s.configs()
	for name := range s.kafkaDefaults {
		s.observe("create with "+name, describe(configs[name]))
	}
}

func brokerRetention(s *session) {
	s.create()
	node := must(s.admin.BrokerMetadata(s.ctx)).Brokers[0].NodeID
	for _, name := range []string{"retention.ms", "retention.bytes"} {
		inherited := func() string { return describe(s.configs()[name]) }
		original := inherited()
		change := []kadm.AlterConfig{{Name: "log." + name, Value: new("86400000")}}
		require(must(s.admin.AlterBrokerConfigs(s.ctx, change))[0].Err)
		s.await("inherit log."+name, "86400000 DYNAMIC_DEFAULT_BROKER_CONFIG", inherited)
		s.observe("cluster log."+name, describe(byName(must(s.admin.DescribeBrokerConfigs(s.ctx)))["log."+name]))
		s.observe("broker log."+name, describe(byName(must(s.admin.DescribeBrokerConfigs(s.ctx, node)))["log."+name]))
		change[0].Op = kadm.DeleteConfig
		require(must(s.admin.AlterBrokerConfigs(s.ctx, change))[0].Err)
		eventually(5*time.Second, func() bool { return inherited() == original })
		s.observe("delete log."+name, inherited() == original)
	}
}
