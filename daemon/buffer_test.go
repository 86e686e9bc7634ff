package daemon

import (
	"bytes"
	"crypto/rand"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func TestBufferedBodiesSurviveAnUpgradeAndLeaveNoFile(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	body, echoed := make([]byte, 30<<20), make(chan bool, 2)
	rand.Read(body)
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if got, _ := io.ReadAll(r.Body); len(got) > 0 {
			w.Write(got)
			echoed <- true
		}
	}))
	defer backend.Close()
	s := newSite(t)
	supervisor := s.start()
	s.pool[0] = backend.Listener.Addr().String()
	s.configure("")
	document, _ := os.ReadFile(s.file())
	buffering := strings.NewReplacer("app: {", "app: { buffer: true, balance: first,").Replace(string(document))
	os.WriteFile(s.file(), []byte(buffering), 0o644)
	if code, text := s.reload(); code != 0 {
		t.Fatalf("exit %d, %s", code, text)
	}
	s.until("the workers without a file have ended", func() bool { return len(s.workers()) == 2 })

	responses := make(chan io.Reader, 2)
	post := func(from io.Reader) {
		res, err := http.Post(s.url(), "", from)
		if err != nil {
			responses <- strings.NewReader(err.Error())
			return
		}
		responses <- res.Body
	}
	go post(bytes.NewReader(body))
	s.until("the backend is free although the client has read nothing", func() bool { return len(echoed) == 1 })
	rest, sender := io.Pipe()
	go post(rest)
	sender.Write(body[:len(body)/2])

	supervisor.Process.Signal(syscall.SIGUSR2)
	s.until("the upgrade is done", func() bool { return strings.Contains(s.out.String(), "msg=node.supervisor ") })
	sender.Write(body[len(body)/2:])
	sender.Close()
	for range 2 {
		if got, err := io.ReadAll(<-responses); !bytes.Equal(got, body) || err != nil {
			t.Errorf("got %d bytes that begin with %.40q, and %v", len(got), got, err)
		}
	}
	s.killSupervisors()
	s.killWorkers()
	if left, _ := filepath.Glob(filepath.Join(s.dir, "data", "buffer*")); left != nil {
		t.Errorf("%v is left", left)
	}
}
