package proxy

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/cachestore"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// These tests are not parallel: they fill the cache, and a loop that pauses for cachestore.LeaseTime loses its slices.

// oversized is a backend whose chunked body exceeds the limit of a cache of 64 MiB, and two workers
// that share such a cache.
type oversized struct {
	a, b    *lab
	start   chan bool // the backend sends only 8 KiB until it is closed
	fetches atomic.Int64
}

func startOversized(t *testing.T, kib int, etag string, dynamic bool) *oversized {
	memory, err := cachestore.Create(64 << 20)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { memory.Close() })
	o := &oversized{start: make(chan bool)}
	backend := startBackend(t, func(w http.ResponseWriter, r *http.Request) {
		number := fmt.Sprint(o.fetches.Add(1))
		if !dynamic {
			number = "1"
		}
		if etag != "" {
			w.Header().Set("ETag", etag)
		}
		w.Header().Set("Cache-Control", "max-age=60")
		w.Header().Set("X-Number", number)
		piece := dynamicBody(number, 8)
		for range kib / 8 {
			io.WriteString(w, piece)
			http.NewResponseController(w).Flush()
			<-o.start
		}
	})
	o.a, o.b = cached(t, labOptions{cache: memory}, []string{"cache"}, backend), cached(t, labOptions{cache: memory},
		[]string{"cache"}, backend)
	return o
}

func TestAClientThatReadsNothingDelaysNoOtherReaderOfAFetch(t *testing.T) {
	testenv.SkipIfShort(t)
	useRealClock(t, "eviction checks the readers' leases against the kernel's clock")
	for _, test := range []struct {
		name, etag     string
		kib            int
		dynamic        bool
		stalledFetches bool // the stalled client causes the fetch
		fetches        int64
		segments       int32
	}{
		{name: "it resumes by a validator", etag: `"1"`, kib: 72 << 10, stalledFetches: true, fetches: 2, segments: 9},
		{name: "it resumes by a comparison", kib: 72 << 10, fetches: 2, segments: 18},
		{name: "it gets a unique body from its pins", kib: 20 << 10, dynamic: true, fetches: 1, segments: 18},
	} {
		t.Run(test.name, func(t *testing.T) {
			o := startOversized(t, test.kib, test.etag, test.dynamic)
			fast, stalled, worker := o.a.beginDownload(test.kib, "chunked"), o.b.beginDownload(test.kib, "chunked"), o.b
			if test.stalledFetches {
				fast, stalled, worker = stalled, fast, o.a
			}
			close(o.start)
			fast.complete(t)
			if pinned := worker.proxy.cache.Memory.Pinned.Total.Load(); pinned > test.segments {
				t.Errorf("the stalled client pins %d segments, want at most %d", pinned, test.segments)
			}
			stalled.complete(t)
			if o.fetches.Load() > test.fetches {
				t.Errorf("the backend got %d requests, want at most %d", o.fetches.Load(), test.fetches)
			}
			worker.wantNoShares()
		})
	}
}

func TestAReaderThatCannotResumeGetsNoBytesOfAnotherBody(t *testing.T) {
	testenv.SkipIfShort(t)
	useRealClock(t, "eviction checks the readers' leases against the kernel's clock")
	const kib = 96 << 10
	o := startOversized(t, kib, "", true)
	fast, stalled := o.a.beginDownload(kib, "chunked"), o.b.beginDownload(kib, "chunked")
	close(o.start)
	fast.complete(t)
	stalled.SetDeadline(time.Now().Add(patience))
	res, err := io.ReadAll(stalled.peer.r)
	if text := string(res); err != nil && len(res) == 0 || strings.Contains(text, "00000002") || strings.HasSuffix(text, "\r\n0\r\n\r\n") {
		t.Errorf("after %d bytes and the error %v, the response looks complete or has bytes of the second fetch", len(res), err)
	}
	o.b.wantNoShares()
}

// The reader is in another worker than the fetch, whose request has left.
func TestAFetchWaitsForItsOnlyReader(t *testing.T) {
	testenv.SkipIfShort(t)
	useRealClock(t, "eviction checks the readers' leases against the kernel's clock")
	const kib = 72 << 10
	o := startOversized(t, kib, "", true)
	gone, slow := o.a.beginDownload(kib, "chunked"), o.b.beginDownload(kib, "chunked")
	gone.Close()
	close(o.start)
	if !poll.Until(patience, time.Millisecond, func() bool { return o.b.proxy.cache.Memory.Pinned.Total.Load() >= 2 }) {
		t.Error("the slow client pins nothing")
	}
	time.Sleep(300 * time.Millisecond) // without a pause, the fetch would fill the memory in this time
	if pinned := o.b.proxy.cache.Memory.Pinned.Total.Load(); pinned > 20 {
		t.Errorf("the slow client pins %d segments", pinned)
	}
	slow.complete(t)
}

func TestAFetchWaitsBrieflyForAReaderWhoseWorkerStalls(t *testing.T) {
	for stall, survives := range map[time.Duration]bool{2 * time.Second: true, 8 * time.Second: false} {
		t.Run(stall.String(), func(t *testing.T) {
			memory, err := cachestore.Create(64 << 20)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { memory.Close() })
			small := cacheFilter(func(s *stock.CacheSettings) { s.MaxObject = 4 << 10 })
			options := labOptions{cache: memory, filters: map[string]l7.Filter{"cache": small}}
			addr, accepted := startPassiveOrigin(t)
			a, b := cached(t, options, []string{"cache"}, addr), cached(t, options, []string{"cache"}, addr)

			gone := a.dial().send(asking)
			backend := <-accepted
			backend.request()
			backend.send("HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n")
			gone.head()
			reader := b.dial().send(asking)
			reader.head()
			gone.Reset()
			excess := strings.Repeat("b", 0x2000)
			backend.send("2000\r\n" + excess + "\r\n")
			a.advance(cachestore.LeaseTime)

			runOnLoop(b, func() {
				a.clock.passed.Add(int64(stall))
				a.finishTurn()
			})
			if isOpen := !backend.hasInput(); isOpen != survives {
				t.Fatalf("the fetch is running: %v, want %v", isOpen, survives)
			}
			if survives {
				backend.send("1\r\nc\r\n0\r\n\r\n")
				if got, _ := reader.chunks(); got != "a"+excess+"c" {
					t.Errorf("the reader got %s", shorten(got))
				}
			}
		})
	}
}
