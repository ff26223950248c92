package main

import (
	"bufio"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/IBM/sarama"
	kafkago "github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kgo"
)

// A producer connects a client, which runs until the test ends. Its send function writes a record without a key, and
// does not wait for the result. The client passes the value of each stored record to acknowledge.
type producer func(t *testing.T, address, topic string, acknowledge func(value string)) (send func(value string))

// The clients have their default settings, except as named here.
var producers = map[string]producer{
	"java":                 program(nil, "java", "-XX:TieredStopAtLevel=1", "-cp", filepath.Join(os.Getenv("KAFKA_LIBS"), "*"), "producers/Producer.java"),
	"librdkafka":           program(nil, os.Getenv("PYTHON"), "producers/producer.py", "librdkafka"),
	"librdkafka-2.6":       program(nil, oldPython, "producers/producer.py", "librdkafka"),
	"kafka-python":         program(nil, os.Getenv("PYTHON"), "producers/producer.py", "kafka-python"),
	"kafka-python-2.0":     program(nil, oldPython, "producers/producer.py", "kafka-python"),
	"kafkajs":              program(nodeModules, "node", "producers/producer.js"),
	"franz-go":             franzGo(),
	"franz-go-round-robin": franzGo(kgo.RecordPartitioner(kgo.RoundRobinPartitioner()), kgo.DisableIdempotentWrite()),
	"sarama":               saramaFor(sarama.DefaultVersion),
	"sarama-for-kafka-2.0": saramaFor(sarama.V2_0_0_0), // Sends the same version of Metadata as kafkajs.
	"kafka-go":             kafkaGo,
}

// .ci/old-clients installs both.
var (
	oldPython   = filepath.Join(os.Getenv("OLD_CLIENTS"), "bin", "python")
	nodeModules = []string{"NODE_PATH=" + filepath.Join(os.Getenv("OLD_CLIENTS"), "node_modules")}
)

// program runs a client of the directory `producers`.
func program(environment []string, name string, arguments ...string) producer {
	return func(t *testing.T, address, topic string, acknowledge func(string)) func(string) {
		client := exec.CommandContext(t.Context(), name, arguments...)
		client.Args = append(client.Args, address, topic)
		client.Env = append(os.Environ(), environment...)
		client.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		input := must(client.StdinPipe())
		output := bufio.NewScanner(must(client.StdoutPipe()))
		var log strings.Builder
		client.Stderr = &log
		if err := client.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			client.Wait()
			if client.ProcessState.Exited() {
				t.Errorf("%s exited:\n%s", topic, log.String())
			}
		})
		go func() {
			for output.Scan() {
				acknowledge(output.Text())
			}
		}()
		return func(value string) { input.Write([]byte(value + "\n")) }
	}
}

func franzGo(options ...kgo.Opt) producer {
	return func(t *testing.T, address, topic string, acknowledge func(string)) func(string) {
		client := must(kgo.NewClient(append([]kgo.Opt{kgo.SeedBrokers(address)}, options...)...))
		t.Cleanup(client.Close)
		return func(value string) {
			client.Produce(t.Context(), &kgo.Record{Topic: topic, Value: []byte(value)}, func(_ *kgo.Record, err error) {
				if err == nil {
					acknowledge(value)
				}
			})
		}
	}
}

func saramaFor(version sarama.KafkaVersion) producer {
	return func(t *testing.T, address, topic string, acknowledge func(string)) func(string) {
		config := sarama.NewConfig()
		config.Version = version
		config.ClientID = "application"
		config.Producer.Return.Successes = true
		config.Producer.Return.Errors = false
		client := must(sarama.NewAsyncProducer([]string{address}, config))
		go func() {
			for message := range client.Successes() {
				acknowledge(string(message.Value.(sarama.StringEncoder)))
			}
		}()
		// Not closed: closing waits for every retry, and must not overlap a send.
		return func(value string) {
			client.Input() <- &sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder(value)}
		}
	}
}

func kafkaGo(t *testing.T, address, topic string, acknowledge func(string)) func(string) {
	writer := &kafkago.Writer{
		Addr: kafkago.TCP(address), Topic: topic, Transport: &kafkago.Transport{},
		RequiredAcks: kafkago.RequireAll, Async: true, BatchTimeout: 10 * time.Millisecond,
		Completion: func(messages []kafkago.Message, err error) {
			if err != nil {
				return
			}
			for _, message := range messages {
				acknowledge(string(message.Value))
			}
		},
	}
	return func(value string) { writer.WriteMessages(context.Background(), kafkago.Message{Value: []byte(value)}) }
}

func recordNumber(value string) int {
	return must(strconv.Atoi(strings.TrimSpace(value)))
}
