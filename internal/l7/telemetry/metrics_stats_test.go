package telemetry

import (
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/l7"
)

func TestStatsAreTheSumOfAllThreads(t *testing.T) {
	a, b := new(Tally), new(Tally)
	for _, t := range []*Tally{a, b} {
		o := countedOutcome()
		t.Request(o)
		o.Status, o.Latency, o.Total, o.BytesOut = 503, 20*time.Millisecond, time.Minute, 10
		o.Reason, o.Source, o.Generated = lb.NoHealthyBackend, l7.FromProxy, true
		t.Request(o)
		t.Retry(lb.ConnectFailed)
	}
	b.Request(&Record{Listener: "web", Status: 0, Reason: lb.ClientAbort, Source: l7.FromClient})
	want := `lbd_requests_total{listener=web,pool=,code_class=none} 1
lbd_request_errors_total{listener=web,pool=} 0
lbd_request_body_bytes_total{listener=web,pool=} 0
lbd_response_body_bytes_total{listener=web,pool=} 0
lbd_requests_total{listener=web,pool=shop,code_class=2xx} 2
lbd_requests_total{listener=web,pool=shop,code_class=5xx} 2
lbd_request_errors_total{listener=web,pool=shop} 2
lbd_request_body_bytes_total{listener=web,pool=shop} 12
lbd_response_body_bytes_total{listener=web,pool=shop} 2068
lbd_request_duration_seconds{listener=web,pool=} 0 of 0, 0.00025:0 60:0
lbd_request_duration_seconds{listener=web,pool=shop} 0.042469134 of 4, 0.00025:0 60:4
lbd_upstream_first_byte_seconds{pool=shop} 0.004 of 4, 0.00025:0 60:4
lbd_generated_responses_total{reason=no_healthy_backend} 2
lbd_request_failures_total{reason=client_abort,source=client} 1
lbd_request_failures_total{reason=no_healthy_backend,source=proxy} 2
lbd_retries_total{reason=connect_failed} 2
`
	var got strings.Builder
	for _, s := range Samples([]*Tally{a, b}) {
		got.WriteString(describe(s))
	}
	if diff := cmp.Diff(want, got.String()); diff != "" {
		t.Errorf("want -, got +\n%s", diff)
	}
}

func describe(s stats.Sample) string {
	var labels []string
	for i := 0; i < len(s.Labels); i += 2 {
		labels = append(labels, s.Labels[i]+"="+s.Labels[i+1])
	}
	line := string(s.Name) + "{" + strings.Join(labels, ",") + "} " + fmt.Sprint(s.Value)
	if len(s.Buckets) > 0 {
		first, last := s.Buckets[0], s.Buckets[len(s.Buckets)-1]
		line += fmt.Sprintf(" of %d, %v:%d %v:%d", s.Count, first.Le, first.N, last.Le, last.N)
	}
	return line + "\n"
}

func TestStatsCanBeReadWhileTheLoopCounts(t *testing.T) {
	a := new(Tally)
	var writer sync.WaitGroup
	writer.Go(func() {
		o := countedOutcome()
		for i := range 2000 {
			o.Pool = fmt.Sprint("pool-", i%50)
			a.Request(o)
		}
	})
	for range 50 {
		Samples([]*Tally{a})
	}
	writer.Wait()
	sum := 0.0
	for _, s := range Samples([]*Tally{a}) {
		if s.Name == "lbd_requests_total" {
			sum += s.Value
		}
	}
	if sum != 2000 {
		t.Errorf("counted %v of 2000", sum)
	}
}

func TestTheSeriesOfPoolsAreLimited(t *testing.T) {
	a := new(Tally)
	o := countedOutcome()
	for i := range 2 * maxSeries {
		o.Pool = fmt.Sprint("pool-", i)
		a.Request(o)
	}
	if len(a.series) > maxSeries+1 {
		t.Errorf("%d series", len(a.series))
	}
}

func TestTheTableOfBucketsAgreesWithASearch(t *testing.T) {
	durations := []time.Duration{math.MinInt64, 0, math.MaxInt64}
	for _, bound := range boundDurations {
		durations = append(durations, bound-1, bound, bound+1, bound+bound/20)
	}
	for _, d := range durations {
		if want, _ := slices.BinarySearch(boundDurations[:], d); bucketOf(d) != want {
			t.Errorf("%v is in bucket %d, want %d", d, bucketOf(d), want)
		}
	}
}

func TestHistogramBoundsAreInclusive(t *testing.T) {
	var h Histogram
	for _, d := range []time.Duration{-1, 0, 250 * time.Microsecond, 250*time.Microsecond + 1, time.Minute, time.Hour} {
		h.Observe(d)
	}
	got := h.Timing().Sample("x")
	if got.Buckets[0].N != 3 || got.Buckets[1].N != 4 || got.Buckets[len(got.Buckets)-1].N != 5 || got.Count != 6 {
		t.Errorf("got %+v", got)
	}
}

func TestAHistogramHasRoomOnlyForTheDurationsThatItHasSeen(t *testing.T) {
	var h Histogram
	h.Observe(time.Millisecond)
	h.Observe(time.Hour)
	chunks := 0
	for i := range h.chunks {
		if h.chunks[i].Load() != nil {
			chunks++
		}
	}
	if got := h.Timing(); chunks != 2 || got.Total() != 2 || got.First != bucketOf(time.Millisecond) {
		t.Errorf("%d chunks hold %+v", chunks, got)
	}
}

func BenchmarkTally(b *testing.B) {
	var t Tally
	o := countedOutcome()
	b.ReportAllocs()
	for b.Loop() {
		t.Request(o)
	}
}

func countedOutcome() *Record {
	return &Record{
		Start:    time.Date(2026, 3, 1, 12, 0, 0, 7_000_000, time.UTC),
		Client:   netip.MustParseAddrPort("192.0.2.1:5000"),
		Listener: "web", Method: "GET", Host: "shop.example", Target: "/a?b=c", Version: l7.HTTP11,
		Status: 200, Route: "route:12", Pool: "shop", Backend: "10.0.0.1:80", Attempts: 1,
		BytesIn: 3, BytesOut: 1024, Total: 1234567 * time.Nanosecond, Latency: 1234567 * time.Nanosecond,
		FirstByte: time.Millisecond, RequestID: "r-1",
	}
}
