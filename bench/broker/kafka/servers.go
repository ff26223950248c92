// Compares Strandline's broker with Apache Kafka. See .ci/kafka.
package main

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// start runs a server of kind "strandline" or "kafka" on loopback, with its data and server.log in directory.
// Each extra setting is a line of its configuration file: TOML for Strandline, a property for Kafka.
func start(kind, directory string, extra ...string) (*process, error) {
	if err := os.MkdirAll(directory, 0o700); err != nil {
		return nil, err
	}
	ports, err := unusedPorts()
	if err != nil {
		return nil, err
	}
	var server *exec.Cmd
	switch kind {
	case "strandline":
		server, err = prepareStrandline(directory, ports, extra)
	case "kafka":
		server, err = prepareKafka(directory, ports, extra)
	default:
		err = fmt.Errorf("unknown server %q: use strandline or kafka", kind)
	}
	if err != nil {
		return nil, err
	}
	running := &process{address: ports.client, command: server.Args, logPath: filepath.Join(directory, "server.log")}
	return running, running.launch()
}

// process is a running server.
type process struct {
	address string
	command []string
	logPath string
	signal  func(syscall.Signal) // Also waits for the exit.
}

func (p *process) stop() {
	p.signal(syscall.SIGKILL)
}

// restart ends the server with a signal, and starts it again on the same ports and data.
func (p *process) restart(signal syscall.Signal) error {
	p.signal(signal)
	return p.launch()
}

type listeners struct {
	client  string
	control string // Strandline's admin port, or Kafka's controller.
}

func unusedPorts() (listeners, error) {
	var ports listeners
	for _, address := range []*string{&ports.client, &ports.control} {
		socket, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return ports, err
		}
		defer socket.Close() // Held until return, so that the two differ.
		*address = socket.Addr().String()
	}
	return ports, nil
}

func prepareStrandline(directory string, ports listeners, extra []string) (*exec.Cmd, error) {
	binary := os.Getenv("BROKER")
	if binary == "" {
		return nil, fmt.Errorf("set BROKER to the path of strandline-broker")
	}
	config := filepath.Join(directory, "strandline.toml")
	server := exec.Command(binary, "--config", config, "--data", filepath.Join(directory, "data"),
		"--listen", ports.client, "--admin-listen", ports.control)
	return server, writeLines(config, extra)
}

func prepareKafka(directory string, ports listeners, extra []string) (*exec.Cmd, error) {
	jars := os.Getenv("KAFKA_LIBS")
	if jars == "" {
		return nil, fmt.Errorf("set KAFKA_LIBS to the directory of Kafka's jars")
	}
	config := filepath.Join(directory, "server.properties")
	properties := []string{
		"node.id=1",
		"process.roles=broker,controller",
		"controller.listener.names=CONTROLLER",
		"controller.quorum.voters=1@" + ports.control,
		"listeners=PLAINTEXT://" + ports.client + ",CONTROLLER://" + ports.control,
		"log.dirs=" + filepath.Join(directory, "data"),
		"offsets.topic.replication.factor=1",
	}
	if err := writeLines(config, append(properties, extra...)); err != nil {
		return nil, err
	}
	classpath := filepath.Join(jars, "*")
	format := exec.Command("java", "-cp", classpath, "kafka.tools.StorageTool",
		"format", "--config", config, "--cluster-id", "a2Fma2EtY29tcGFyaXNvbg")
	if output, err := format.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("formatting Kafka's storage: %w\n%s", err, output)
	}
	// The heap and collector are those of kafka-server-start.sh.
	return exec.Command("java", "-cp", classpath, "-Xms1G", "-Xmx1G",
		"-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35",
		"-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "kafka.Kafka", config), nil
}

func writeLines(path string, lines []string) error {
	return os.WriteFile(path, []byte(strings.Join(lines, "\n")+"\n"), 0o600)
}

// launch starts the server and waits until it accepts connections.
func (p *process) launch() error {
	log, err := os.Create(p.logPath)
	if err != nil {
		return err
	}
	defer log.Close()
	server := exec.Command(p.command[0], p.command[1:]...)
	server.Stdout = log
	server.Stderr = log
	// A panic or a test timeout must not leave the server running.
	server.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := server.Start(); err != nil {
		return err
	}
	exited := make(chan struct{})
	go func() {
		server.Wait()
		close(exited)
	}()
	p.signal = func(signal syscall.Signal) {
		server.Process.Signal(signal)
		<-exited
	}
	timeout := time.AfterFunc(2*time.Minute, p.stop)
	defer timeout.Stop()
	for {
		select {
		case <-exited:
			output, _ := os.ReadFile(p.logPath)
			return fmt.Errorf("%s never listened on %s (%s)\n%s", server.Path, p.address, server.ProcessState, output)
		case <-time.After(50 * time.Millisecond):
			if socket, err := net.Dial("tcp", p.address); err == nil {
				socket.Close()
				return nil
			}
		}
	}
}
