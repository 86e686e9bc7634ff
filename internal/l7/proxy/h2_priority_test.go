package proxy

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"time"

	quicgo "github.com/quic-go/quic-go"
	"golang.org/x/net/http2"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/server"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// startSizedOrigin starts a backend that responds to /SIZE?PRIORITY with as many bytes and that Priority field.
func startSizedOrigin(t *testing.T) string {
	piece := bytes.Repeat([]byte("x"), 32<<10)
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.RawQuery != "" {
			w.Header().Set("Priority", r.URL.RawQuery)
		}
		w.Header().Set("Content-Length", r.URL.Path[1:])
		for n, _ := strconv.Atoi(r.URL.Path[1:]); n > 0; n -= len(piece) {
			if _, err := w.Write(piece[:min(n, len(piece))]); err != nil {
				return
			}
		}
	}))
	t.Cleanup(func() { s.CloseClientConnections(); s.Close() })
	return s.Listener.Addr().String()
}

const endlessPath = "/1000000000"

func TestPrioritiesOrderHTTP2Responses(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		settings string
		moves    bool
		order    []int
	}{
		"browser":                     {"", false, []int{7, 5, 3, 1}},
		"browser, after a move":       {"", true, []int{7, 5, 3, 1}},
		"trusted proxy":               {"trusted: [127.0.0.0/8]\n", false, []int{1, 3, 5, 7}},
		"trusted proxy, after a move": {"trusted: [127.0.0.0/8]\n", true, []int{1, 3, 5, 7}},
	} {
		t.Run(name, func(t *testing.T) {
			document := c.settings + pool(startSizedOrigin(t))
			l := startLab(t, labOptions{}, document)
			r := l.raw()
			r.fr.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize})
			for i, path := range []string{"/1", "/1", "/1", "/1?u=0"} {
				r.head(uint32(2*i+1), true, request("GET", path, "priority", []string{"u=5", "u=4", "u=6", "u=7"}[i])...)
				r.next()
			}
			if c.moves {
				next := startLab(t, labOptions{}, document)
				handOver(t, l, next)
				next.awaitClients(1)
			}
			var frames bytes.Buffer
			together := http2.NewFramer(&frames, nil)
			together.WriteRawFrame(0x10, 0, 0, []byte("\x00\x00\x00\x05u=1"))
			together.WriteRawFrame(0x10, 0, 0, []byte("\x00\x00\x00\x07u=7")) // the backend has decided
			for id := uint32(1); id <= 7; id += 2 {
				together.WriteWindowUpdate(id, 1)
			}
			r.c.Write(frames.Bytes())
			for _, id := range c.order {
				r.want(fmt.Sprintf(`DATA %d "x" end`, id))
			}
		})
	}
}

func TestLittleDataPrecedesAnUrgentResponseToASlowClient(t *testing.T) {
	t.Parallel()
	l := startLab(t, labOptions{}, pool(startSizedOrigin(t)))
	log := l.startLog()
	r := newRaw(t, dialWithBuffer(t, l.addr, 8<<10))
	r.fr.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1 << 30})
	r.fr.WriteWindowUpdate(0, 1<<30)
	for id := uint32(1); id <= 15; id += 2 {
		r.head(id, true, request("GET", "/50000", "priority", "u=5, i")...)
	}
	log.awaitLines(t, 8)
	r.head(17, true, request("GET", "/1", "priority", "u=0")...)
	log.awaitLines(t, 1)
	if before := len(r.body(17)); before > 64<<10 {
		t.Errorf("%d bytes precede it", before)
	}
}

// The queue of a stream without a window has one read of 16 KiB. The rest waits in the socket of the backend.
func TestOtherStreamsWaitWhileAnUrgentOneReadsFromItsBackend(t *testing.T) {
	t.Parallel()
	const size = 30_000
	o := startOrigin(t, respondWith(fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", size, make([]byte, size))))
	r := startLab(t, labOptions{}, pool(o.addr)).raw()
	r.fr.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize})
	for i, priority := range []string{"u=5", "u=0"} {
		r.head(uint32(2*i+1), true, request("GET", "/", "priority", priority)...)
		r.next()
	}
	r.fr.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: size})
	if n := len(r.body(3)); n != size {
		t.Errorf("%d other bytes precede its end", n-size)
	}
}

func TestALinkedDownloadYieldsToTheRequestsOfThePage(t *testing.T) {
	t.Parallel()
	r := startLab(t, labOptions{}, pool(startSizedOrigin(t))).raw()
	r.fr.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize})
	r.head(1, true, request("GET", endlessPath, "priority", "u=0, i")...)
	r.next()
	r.head(3, true, request("GET", "/1", "priority", "u=4")...)
	r.next()
	r.fr.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1000})
	if n := len(r.body(3)); n != 1 {
		t.Errorf("%d bytes of the download precede the response", n-1)
	}
}

// awaitLines waits until n more exchanges have ended. Their responses may still be queued.
func (l *logLines) awaitLines(t *testing.T, n int) {
	t.Helper()
	for range n {
		select {
		case <-l.lines:
		case <-time.After(patience):
			t.Fatal("an exchange does not end")
		}
	}
}

// Stream 5 has no window, so its timeout shows that stream 3 has waited for as long.
func TestAnHTTP2StreamBehindAMoreUrgentOneIsNotStalled(t *testing.T) {
	testenv.SkipIfShort(t)
	l := startLab(t, labOptions{}, routed("timeout: { idle: 1s }", startSizedOrigin(t)))
	l.setTimeoutsH2(func(*engine.TimeoutsH2) {})
	r := l.raw()
	r.fr.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize})
	r.head(1, true, request("GET", endlessPath, "priority", "u=0")...)
	r.fr.WriteWindowUpdate(1, 1<<30)
	r.head(3, true, request("GET", endlessPath, "priority", "u=7")...)
	r.fr.WriteWindowUpdate(3, 1<<30)
	for i := 0; ; i++ {
		if i == 20 {
			r.head(5, true, request("GET", "/1", "priority", "u=7")...)
		}
		l.advance(20 * time.Millisecond)
		r.fr.WriteWindowUpdate(0, 1024)
		if got := r.next(); got == "RST 5 CANCEL" {
			return
		} else if got == "EOF" || strings.HasPrefix(got, "RST") {
			t.Fatal(got)
		}
	}
}

// narrowWindow is the window of a connection of rawNarrow, so that the client's reads are the bottleneck.
const narrowWindow = 16 << 10

func (l *labH3) rawNarrow() *rawH3 {
	return l.rawWith(&quicgo.Config{InitialConnectionReceiveWindow: narrowWindow, MaxConnectionReceiveWindow: narrowWindow})
}

func (r *rawH3) getWithPriority(path, priority string) *quicgo.Stream {
	s := r.open(section(":method", "GET", ":scheme", "https", ":authority", "a.example", ":path", path, "priority", priority))
	s.Close()
	s.SetDeadline(time.Now().Add(patience))
	return s
}

func TestPrioritiesOrderHTTP3Responses(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	const update = "\x80\x0f\x07\x00\x04\x04u=0"
	for name, c := range map[string]struct{ before, path, field, after string }{
		"field":        {path: "/4000", field: "u=0"},
		"early update": {before: update, path: "/4000", field: "u=7"},
		"update":       {path: "/4000", field: "u=7", after: update},
		"backend":      {path: "/4000?u=0", field: "u=7"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := startLabH3(t, labOptions{}, listenerTLS("", startSizedOrigin(t)))
			log, r := l.startLog(), l.rawNarrow()
			r.control.Write([]byte(c.before))
			long := r.getWithPriority("/60000", "u=1, i")
			log.awaitLines(t, 1)
			long.Peek(make([]byte, narrowWindow-100))
			urgent := r.getWithPriority(c.path, c.field)
			log.awaitLines(t, 1)
			r.control.Write([]byte(c.after))
			time.Sleep(300 * time.Millisecond) // no event shows that quic-go has the output and its priority
			io.ReadFull(long, make([]byte, 4500))
			if n, err := urgent.Peek(make([]byte, 3500)); err != nil {
				t.Errorf("the urgent response got %d of 4500 bytes of the window: %v", n, err)
			}
		})
	}
}

// The test runs alone, because a client that waits a second for the CPU has really stalled.
func TestAnHTTP3StreamBehindMoreUrgentOnesIsNeitherStalledNorStarved(t *testing.T) {
	l := startLabH3(t, labOptions{}, listening("timeout: { idle: 1s }", listenerTLS("", startSizedOrigin(t))))
	l.letTimeFlow() // the client reads at quic-go's pace
	l.setTimeouts(func(to *server.TimeoutsH3) { to.Check = 20 * time.Millisecond })
	r := l.rawNarrow()
	for _, priority := range []string{"u=2", "u=1", "u=0"} {
		urgent := r.getWithPriority(endlessPath, priority)
		urgent.Peek(make([]byte, 1))
		go func() {
			for err := error(nil); err == nil; time.Sleep(20 * time.Millisecond) {
				_, err = urgent.Read(make([]byte, 8<<10))
			}
		}()
	}
	if _, err := io.ReadAll(r.getWithPriority("/100", "u=7")); err != nil {
		t.Error(err)
	}
}

func TestChunksOfOneReadLeaveAsOneFrame(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n1\r\nb\r\n1\r\nc\r\n0\r\n\r\n"))
	r := startLab(t, labOptions{}, pool(o.addr)).raw()
	r.head(1, true, request("GET", "/")...)
	r.want("HEADERS 1 :status=200", `DATA 1 "abc"`)
	got, err := io.ReadAll(startLabH3(t, labOptions{}, listenerTLS("", o.addr)).raw().getWithPriority("/", "i"))
	if !bytes.HasSuffix(got, []byte("\x03abc")) {
		t.Errorf("HTTP/3: got %q, %v", got, err)
	}
}
