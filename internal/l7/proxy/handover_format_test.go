package proxy

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/l7/handover"
)

// The files in goldenGroups are groups as released builds send them. They are only ever added: with UPDATE=1,
// TestClientsAndBackendsCannotTellAHandover writes the kinds that are missing.
const goldenGroups = "testdata/handover"

var backendAddress = regexp.MustCompile(`"address":"[^"]*"`)

func goldenRecorder(t *testing.T) func(*Handover) {
	if os.Getenv("UPDATE") == "" {
		return nil
	}
	var mu sync.Mutex
	return func(h *Handover) {
		mu.Lock()
		defer mu.Unlock()
		text, _ := h.Encode(SupportedFormats)
		path := filepath.Join(goldenGroups, kindOf(h)+".json")
		if _, err := os.Stat(path); err != nil && len(text) < 6<<10 && len(h.Exchanges) <= 1 {
			text = backendAddress.ReplaceAll(text, []byte(`"address":"127.0.0.1:9"`))
			if err := os.WriteFile(path, append(text, '\n'), 0o644); err != nil {
				t.Error(err)
			}
		}
	}
}

func kindOf(h *Handover) string {
	side := func(isH2 bool, s handover.Socket) string {
		return map[bool]string{false: "h1", true: "h2"}[isH2] + map[bool]string{true: "s"}[s.TLS != nil]
	}
	name := "group1-" + side(h.Clients[0].H2 != nil, h.Clients[0].Socket)
	if len(h.Exchanges) == 0 {
		return name
	}
	return name + "-" + side(h.Backends[0].H2 != nil, handover.Socket{}) + map[bool]string{true: "-body"}[h.Exchanges[0].Response != nil]
}

func readGoldenGroups(t testing.TB) map[string][]byte {
	paths, _ := filepath.Glob(goldenGroups + "/*.json")
	if len(paths) == 0 {
		t.Fatal("no files in ", goldenGroups)
	}
	all := map[string][]byte{}
	for _, path := range paths {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		all[filepath.Base(path)] = bytes.TrimSpace(text)
	}
	return all
}

func startGoldenLab(t testing.TB) *lab {
	a := newAuthority("ca")
	o := labOptions{stock: true, files: map[string][]byte{"ca.pem": a.PEM()}}
	return startLabTLS(t, a, o, fmt.Sprintf(shuttleDocument, "127.0.0.1:9", "127.0.0.1:9"))
}

// importText imports a group on socket pairs, sends input from all peers, and closes them.
func (l *lab) importText(text, input []byte) error {
	var ours, peers []int
	for range 8 {
		pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			l.t.Fatal(err)
		}
		ours, peers = append(ours, pair[0]), append(peers, pair[1])
	}
	h, n, err := DecodeHandover(text, ours)
	if err == nil {
		err = l.proxy.Reserve(h)
	}
	if err == nil {
		l.proxy.Import(h)
		ours = ours[n:]
	}
	for _, fd := range peers {
		unix.Write(fd, input)
	}
	l.finishTurn()
	l.finishTurn()
	for _, fd := range append(ours, peers...) {
		unix.Close(fd)
	}
	l.await(func() bool { return l.proxy.server.Connections.Load() == 0 && l.active() == 0 })
	return err
}

func TestGroupsOfReleasedBuildsAreReadAndWritten(t *testing.T) {
	t.Parallel()
	l := startGoldenLab(t)
	for name, text := range readGoldenGroups(t) {
		if err := l.importText(text, nil); err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		h, _, _ := DecodeHandover(text, slices.Repeat([]int{-1}, 8))
		again, err := h.Encode(SupportedFormats)
		var got, want any
		json.Unmarshal(again, &got)
		json.Unmarshal(text, &want)
		if err != nil || fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("%s is written as\n%s\n%v", name, again, err)
		}
	}
}

// No state may crash the receiver, or stay in its counts after the peers have left.
func FuzzImportedGroups(f *testing.F) {
	for _, text := range readGoldenGroups(f) {
		f.Add(text, []byte("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"))
		f.Add(text, []byte("\x00\x00\x02\x00\x01\x00\x00\x00\x01ok"))
	}
	l := startGoldenLab(f)
	f.Fuzz(func(t *testing.T, text, input []byte) {
		l.t = t
		_ = l.importText(text, input)
	})
}
