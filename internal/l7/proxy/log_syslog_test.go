package proxy

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/poll"
)

func TestTheAccessLogFollowsTheSyslogServerOfTheConfiguration(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file, err := os.Create(filepath.Join(dir, "access.log"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	server, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	site := pool(startOrigin(t, respondWith(ok)).addr)
	l := startLab(t, labOptions{access: file, log: noLog}, "log: { access: \"unix:"+dir+"/none\" }\n"+site)
	l.dial().get("/lost").want(t, "200", "ok")
	if !poll.Until(2*patience, time.Millisecond, func() bool { return l.proxy.engine.Access.Dropped() == 1 }) {
		t.Fatal("the line for a server that is down was not counted")
	}

	l.configure("log: { access: \"udp://" + server.LocalAddr().String() + "\", facility: local1 }\n" + site)
	l.dial().get("/sent").want(t, "200", "ok")
	server.SetDeadline(time.Now().Add(2 * patience))
	message := make([]byte, 4096)
	n, _, err := server.ReadFrom(message)
	if got := string(message[:n]); !strings.HasPrefix(got, "<142>1 ") || !strings.Contains(got, `"/sent"`) || !strings.HasSuffix(got, "}") {
		t.Errorf("got %q, %v", got, err)
	}

	l.configure(site)
	l.dial().get("/written").want(t, "200", "ok")
	var text []byte
	poll.Until(2*patience, time.Millisecond, func() bool {
		text, _ = os.ReadFile(file.Name())
		return strings.HasSuffix(string(text), "\n")
	})
	if strings.Count(string(text), "\n") != 1 || !strings.Contains(string(text), "/written") {
		t.Errorf("the file has %q", text)
	}
}
