package syslog

import (
	"bufio"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

const patience = 2 * time.Minute

func TestParse(t *testing.T) {
	for text, want := range map[string]string{
		"syslog": "{unix /dev/log}", "unix:/run/a": "{unix /run/a}", "udp://logs.example": "{udp logs.example:514}",
		"tcp://[::1]:601": "{tcp [::1]:601}", "stdout": "{ }", "/var/log/udp": "{ }",
		"unix:a": "", "udp:a": "", "udp://": "", "tcp://a:0": "", "tcp://a:99999": "", "tcp://a/b": "", "tcp://u@a": "", "udp://::1": "",
	} {
		if got, err := Parse(text); (err != nil) != (want == "") || err == nil && fmt.Sprint(got) != want {
			t.Errorf("%s: got %v, %v, want %q", text, got, err, want)
		}
	}
}

// startRsyslog runs rsyslogd until stop is called. It writes the fields of each message to the file out in dir.
func startRsyslog(t *testing.T, dir, input string) (stop func()) {
	binary, err := exec.LookPath("rsyslogd")
	if err != nil {
		if binary, err = exec.LookPath("/usr/sbin/rsyslogd"); err != nil {
			t.Skip("rsyslogd is not installed: apt install rsyslog")
		}
	}
	settings := input + `
template(name="fields" type="string" string="%pri-text% %hostname% %programname% %procid% |%msg%\n")
local3.* action(type="omfile" file="` + dir + `/out" template="fields")`
	if err := os.WriteFile(dir+"/conf", []byte(settings), 0o600); err != nil {
		t.Fatal(err)
	}
	server := exec.Command(binary, "-n", "-f", dir+"/conf", "-i", "NONE")
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	stop = func() { server.Process.Kill(); server.Wait() }
	t.Cleanup(stop)
	return stop
}

func TestRsyslogParsesTheMessagesAlsoAfterItsRestart(t *testing.T) {
	testenv.SkipIfShort(t)
	for _, network := range []string{"unix", "udp", "tcp"} {
		t.Run(network, func(t *testing.T) {
			t.Parallel()
			dir, port, host := t.TempDir(), porttest.Free(t), " node-1"
			s := Sender{Options: Options{Server{network, fmt.Sprint("127.0.0.1:", port)}, "local3", "node-1"}}
			input := fmt.Sprintf(`module(load="im%s") input(type="im%[1]s" address="127.0.0.1" port="%d")`, network, port)
			if network == "unix" {
				s.Address, host = dir+"/s", ""
				input = fmt.Sprintf(`module(load="imuxsock" SysSock.Use="off") input(type="imuxsock" socket=%q)`, s.Address)
			}
			defer s.Close()
			out := func() string {
				text, _ := os.ReadFile(dir + "/out")
				return strings.ReplaceAll(string(text), "| ", "|")
			}
			for round := range 2 {
				stop := startRsyslog(t, dir, input)
				first, second := fmt.Sprintf(`{"round":%d}`, round), fmt.Sprintf(`192.0.2.%d - - "GET /"`, round)
				if !poll.Until(patience, 50*time.Millisecond, func() bool {
					s.Send([]byte(first + "\n" + second + "\n"))
					start := fmt.Sprintf("%s lbd %d |", host, os.Getpid())
					return strings.Contains(out(), start+first+"\nlocal3.info ") && strings.Contains(out(), start+second+"\n")
				}) {
					t.Fatalf("round %d: %v; rsyslogd wrote\n%s", round, s.failure, out())
				}
				stop()
			}
		})
	}
}

func TestNoLineIsLostAfterTheServerHasClosedAStream(t *testing.T) {
	for network, address := range map[string]string{"tcp": "127.0.0.1:0", "unix": filepath.Join(t.TempDir(), "s")} {
		ln, err := net.Listen(network, address)
		if err != nil {
			t.Fatal(err)
		}
		defer ln.Close()
		s := Sender{Options: Options{Server: Server{network, ln.Addr().String()}}}
		defer s.Close()
		for _, line := range []string{"first\n", "second\n"} {
			if lost, err := s.Send([]byte(line)); lost != 0 || err != nil {
				t.Fatal(lost, err)
			}
			ln.(interface{ SetDeadline(time.Time) error }).SetDeadline(time.Now().Add(patience))
			c, err := ln.Accept()
			if err != nil {
				t.Fatal(err)
			}
			if got, _ := bufio.NewReader(c).ReadString('\n'); !strings.HasSuffix(got, " "+line) {
				t.Errorf("%s: got %q", network, got)
			}
			c.Close()
			poll.Until(patience, time.Millisecond, s.isClosedByServer)
		}
	}
}

func TestAServerThatDoesNotReadCostsOnlyTheLinesThatItHasNoRoomFor(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	path := filepath.Join(t.TempDir(), "s")
	server, err := net.ListenPacket("unixgram", path)
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	const all = 100_000
	s := Sender{Options: Options{Server: Server{"unix", path}}}
	lost, err := s.Send([]byte(strings.Repeat("line\n", all)))
	if lost == 0 || lost == all || err == nil {
		t.Fatalf("lost %d lines: %v", lost, err)
	}
	server.SetDeadline(time.Now().Add(patience))
	for range all - lost {
		if _, _, err := server.ReadFrom(make([]byte, 100)); err != nil {
			t.Fatal(err)
		}
	}
}
