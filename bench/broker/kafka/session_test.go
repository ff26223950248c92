package main

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// session is one scenario's connection to one server.
type session struct {
	ctx           context.Context
	cancel        func()
	address       string
	server        *process
	kind          string // "kafka" or "strandline".
	name          string // The name of both its topic and its group.
	client        *kgo.Client
	admin         *kadm.Client
	kafkaDefaults map[string]string
	results       results
}

func connect(address, name string) *session {
	s := &session{address: address, name: name, results: results{}}
	s.ctx, s.cancel = context.WithTimeout(context.Background(), 2*time.Minute)
	s.client = s.newClient(kgo.DefaultProduceTopic(name), kgo.ProducerLinger(0),
		kgo.ProducerBatchMaxBytes(16<<20), kgo.ProducerBatchCompression(kgo.NoCompression()))
	s.admin = kadm.NewClient(s.client)
	return s
}

func (s *session) newClient(options ...kgo.Opt) *kgo.Client {
	return must(kgo.NewClient(append(options, kgo.SeedBrokers(s.address),
		kgo.MetadataMinAge(100*time.Millisecond), kgo.FetchMaxWait(200*time.Millisecond))...))
}

func (s *session) close() {
	s.cancel()
	s.client.Close()
}

// run turns a failed step into an error, so that the other scenarios finish.
func (s *session) run(scenario func(*session)) (err error) {
	defer func() {
		if failure := recover(); failure != nil {
			err = fmt.Errorf("%v\n%s", failure, debug.Stack())
		}
	}()
	scenario(s)
	return nil
}

// observe records a result to compare with the other server's.
func (s *session) observe(check string, values ...any) {
	s.results[check] = strings.TrimSpace(fmt.Sprintln(values...))
}

// await polls for a known result. It fails the scenario otherwise, so that two servers that both do nothing do not pass.
func (s *session) await(check, want string, read func() string) {
	eventually(20*time.Second, func() bool {
		s.observe(check, read())
		return s.results[check] == want
	})
	if s.results[check] != want {
		panic(fmt.Sprintf("%s: got %q, want %q", check, s.results[check], want))
	}
}

func eventually(limit time.Duration, done func() bool) {
	for deadline := time.Now().Add(limit); !done() && time.Now().Before(deadline); {
		time.Sleep(100 * time.Millisecond)
	}
}

func must[T any](value T, err error) T {
	require(err)
	return value
}

func require(err error) {
	if err != nil {
		panic(err)
	}
}

// outcome names a protocol error. Anything else, such as a closed connection, fails the scenario.
func outcome(err error) string {
	if refusal, ok := errors.AsType[*kerr.Error](err); ok {
		return refusal.Message
	}
	require(err)
	return "ok"
}

// create makes the session's topic, with one partition and NAME=VALUE settings.
func (s *session) create(settings ...string) {
	configs := map[string]*string{}
	for _, setting := range settings {
		name, value, _ := strings.Cut(setting, "=")
		configs[name] = &value
	}
	must(s.admin.CreateTopic(s.ctx, 1, 1, configs, s.name))
	eventually(20*time.Second, func() bool {
		ends, err := s.admin.ListEndOffsets(s.ctx, s.name)
		return err == nil && ends.Error() == nil
	})
}

func (s *session) produce(record *kgo.Record) error {
	return s.client.ProduceSync(s.ctx, record).FirstErr()
}

// write produces each KEY=VALUE as a batch. A key alone is a tombstone.
func (s *session) write(at time.Time, entries ...string) {
	for _, entry := range entries {
		key, value, hasValue := strings.Cut(entry, "=")
		record := &kgo.Record{Key: []byte(key), Timestamp: at}
		if hasValue {
			record.Value = []byte(value)
		}
		require(s.produce(record))
	}
}

func (s *session) startOffset() int64 {
	return must(s.admin.ListStartOffsets(s.ctx, s.name))[s.name][0].Offset
}

func (s *session) endOffset() int64 {
	return must(s.admin.ListEndOffsets(s.ctx, s.name))[s.name][0].Offset
}
