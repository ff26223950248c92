package main

import (
	"fmt"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
)

const guide = "../../../docs/guides/from-kafka.md"

// Both servers run their background work every second.
var serverSettings = map[string][]string{
	"strandline": {`retention.rules = "kafka"`, `retention.interval = "1s"`, `compaction.interval = "1s"`},
	"kafka": {
		"log.initial.task.delay.ms=0", "log.retention.check.interval.ms=1000", "log.cleaner.backoff.ms=1000",
		"group.initial.rebalance.delay.ms=0", "offsets.topic.num.partitions=1",
		"transaction.state.log.replication.factor=1", "transaction.state.log.min.isr=1", "transaction.state.log.num.partitions=1",
	},
}

// The scenarios of a phase run concurrently. Each has a topic and a group of its name.
var phases = []map[string]func(*session){
	{
		"settings": topicSettings, "defaults": createWithKafkaDefaults,
		"sizes": recordSizes, "timestamps": timestampLimits,
		"age": retentionByAge, "size": retentionBySize, "tombstone": lastTombstone, "lag": compactionLag,
		"offsets": listOffsets, "commits": commits, "group": groupLifecycle, "unsupported": unsupportedFeatures,
	},
	{"stalled": stalledConsumers, "slow": slowConsumers, "senders": stalledProducers, "closing": closingClients},
	{"tiny": hugeBatch, "wide": hugeSubscription},
	{"term": restartUnderGroup(syscall.SIGTERM)},
	{"kill": restartUnderGroup(syscall.SIGKILL)},
	{"broker": brokerRetention}, // Changes every topic's defaults.
}

// results maps the name of a check to what the client saw.
type results map[string]string

func TestDifferential(t *testing.T) {
	allowed := allowedDifferences(t)
	servers := map[string]*process{}
	for kind, settings := range serverSettings {
		server, err := start(kind, t.TempDir(), settings...)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(server.stop)
		servers[kind] = server
	}
	defaults := topicDefaults(servers["kafka"].address)
	seen := map[string]results{"kafka": {}, "strandline": {}}
	var lock sync.Mutex
	for _, phase := range phases {
		var running sync.WaitGroup
		for name, scenario := range phase {
			for kind, server := range servers {
				running.Go(func() {
					s := connect(server.address, name)
					s.server, s.kind = server, kind
					defer s.close()
					s.kafkaDefaults = defaults
					if err := s.run(scenario); err != nil {
						t.Errorf("scenario %s on %s: %v", name, kind, err)
					}
					lock.Lock()
					defer lock.Unlock()
					maps.Copy(seen[kind], s.results)
				})
			}
		}
		running.Wait()
	}
	if testing.Verbose() {
		for _, check := range slices.Sorted(maps.Keys(seen["kafka"])) {
			t.Logf("%s: %s | %s", check, seen["kafka"][check], seen["strandline"][check])
		}
	}
	for _, problem := range compare(seen["kafka"], seen["strandline"], allowed) {
		t.Error(problem)
	}
}

// allowedDifferences returns the code spans in the first column of the guide's table. They are globs over check names.
func allowedDifferences(t *testing.T) (patterns []string) {
	_, section, found := strings.Cut(string(must(os.ReadFile(guide))), "\n## Differences")
	if !found {
		t.Fatalf("%s has no Differences section", guide)
	}
	_, table, _ := strings.Cut(section, "---|\n")
	table, _, _ = strings.Cut(table, "\n\n")
	for row := range strings.Lines(table) {
		spans := regexp.MustCompile("`([^`]+)`").FindAllStringSubmatch(strings.Split(row, "|")[1], -1)
		if len(spans) == 0 {
			t.Errorf("this row of the guide names no check: %s", row)
		}
		for _, span := range spans {
			patterns = append(patterns, span[1])
		}
	}
	return patterns
}

func compare(kafka, ours results, allowed []string) (problems []string) {
	checks := maps.Clone(kafka)
	maps.Copy(checks, ours)
	used := map[int]bool{}
	for _, check := range slices.Sorted(maps.Keys(checks)) {
		expected, inKafka := kafka[check]
		actual, inOurs := ours[check]
		if expected == actual && inKafka == inOurs {
			continue
		}
		index := slices.IndexFunc(allowed, func(pattern string) bool { return must(path.Match(pattern, check)) })
		used[index] = true
		if index < 0 {
			problems = append(problems, fmt.Sprintf("unlisted difference `%s`: Kafka %q, Strandline %q", check, expected, actual))
		}
	}
	for index, pattern := range allowed {
		if !used[index] {
			problems = append(problems, fmt.Sprintf("`%s` no longer differs: remove it from the guide", pattern))
		}
	}
	return problems
}

func TestUnlistedAndStaleDifferencesFail(t *testing.T) {
	kafka := results{"listed": "1", "new": "1", "same": "1"}
	ours := results{"listed": "2", "new": "2", "same": "1"}
	problems := compare(kafka, ours, []string{"listed", "same"})
	if len(problems) != 2 || !strings.Contains(problems[0], "`new`") || !strings.Contains(problems[1], "`same`") {
		t.Fatal(problems)
	}
}
