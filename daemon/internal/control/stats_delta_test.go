package control

import (
	"encoding/json"
	"errors"
	"fmt"
	"hash/maphash"
	"reflect"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/golden"
)

// reportOf returns a worker's report for sites with these numbers of requests.
func reportOf(requests []uint64) (s stats.Stats) {
	for i, n := range requests {
		if n == 0 {
			continue
		}
		name, timing := fmt.Sprint("site", i), &stats.Timing{First: 40, Counts: []uint64{n}, Sum: float64(n)}
		s.Samples = append(s.Samples, stats.Sample{Name: stats.MetricRequests, Labels: []string{"pool", name}, Value: float64(n)},
			timing.WholeSample(stats.MetricRequestDuration, "pool", name), stats.Sample{Name: "lbd_twin"})
		s.Backends = append(s.Backends, stats.BackendLoad{ID: terms.BackendID{Pool: name, Address: "a:80"}, Requests: n, Latency: timing})
		s.Attempts = append(s.Attempts, stats.Attempts{ID: uint64(i), Kind: stats.RequestAttempts, Route: name, Served: n})
		s.Routes.Series = append(s.Routes.Series, stats.Series{Name: name, Buckets: append(make([]uint64, 40), n)})
		s.Hosts.Series = append(s.Hosts.Series, stats.Series{Name: name + ".example", Errors: n})
		s.Routes.Total += n
	}
	return s
}

func TestDeltasGiveTheWholeReportThoughRepliesGetLostOrArriveLate(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		type inFlight struct {
			body []byte
			into *StatsReply
			want stats.Stats
		}
		var worker Reporter
		var baseline *StatsReply
		var replies []inFlight
		requests := make([]uint64, 6)
		t.Repeat(map[string]func(*rapid.T){
			"traffic": func(t *rapid.T) {
				requests[rapid.IntRange(0, len(requests)-1).Draw(t, "site")] = rapid.Uint64Range(0, 3).Draw(t, "requests")
			},
			"ask": func(*rapid.T) {
				q, into := AskForStats(baseline)
				replies = append(replies, inFlight{golden.Must(json.Marshal(worker.Reply(q, reportOf(requests)))), into, reportOf(requests)})
			},
			"new supervisor": func(*rapid.T) { baseline, replies = nil, nil },
			"receive": func(t *rapid.T) {
				if len(replies) == 0 {
					t.Skip()
				}
				i := rapid.IntRange(0, len(replies)-1).Draw(t, "reply")
				r := replies[i]
				replies = slices.Delete(replies, i, i+1)
				if err := (Message{Body: r.body}).Into(r.into); err != nil {
					t.Fatal(err)
				}
				if diff := cmp.Diff(r.want, r.into.Stats); diff != "" {
					t.Fatalf("want -, got +\n%s", diff)
				}
				if r.into.Number != 0 {
					baseline = r.into
				}
			},
		})
	})
}

func TestADeltaCarriesOnlyWhatHasChangedUntilItHasCostABaseline(t *testing.T) {
	var worker Reporter
	requests := slices.Repeat([]uint64{1}, 60)
	first := worker.Reply(StatsRequest{OmitDerived: true}, reportOf(requests))
	q, _ := AskForStats(&first)
	requests[7]++
	deltas := 0
	for ; deltas < 1000; deltas++ {
		r := worker.Reply(q, reportOf(requests))
		if r.Number != 0 {
			break
		}
		if len(r.Backends) != 1 || len(r.Attempts) != 1 || len(r.Routes.Series) != 1 || len(r.Hosts.Series) != 1 {
			t.Fatalf("one site has changed, and the delta is %+v", r.Stats)
		}
	}
	if deltas < 2 || deltas == 1000 {
		t.Errorf("the baseline was renewed after %d deltas", deltas)
	}
}

func TestProcessesWithoutDeltasExchangeWholeReports(t *testing.T) {
	want := reportOf([]uint64{1, 2})
	var worker Reporter
	for _, q := range []StatsRequest{{}, {}, {OmitDerived: true}, {OmitDerived: true}} {
		var got stats.Stats
		if err := (Message{Body: golden.Must(json.Marshal(worker.Reply(q, reportOf([]uint64{1, 2}))))}).Into(&got); err != nil || !cmp.Equal(got, want) {
			t.Errorf("%+v: an old supervisor reads %+v, %v", q, got, err)
		}
	}
	_, got := AskForStats(&StatsReply{Number: 1})
	if err := (Message{Body: golden.Must(json.Marshal(want))}).Into(got); err != nil || got.Number != 0 || !cmp.Equal(got.Stats, want) {
		t.Errorf("an old worker's report is read as %+v, %v", got, err)
	}
}

func TestTheReportOfTheLargestNodeIsWithinTheBoundsOfAMessage(t *testing.T) {
	q, into := AskForStats(nil)
	body := golden.Must(json.Marshal(new(Reporter).Reply(q, reportOf(slices.Repeat([]uint64{1}, stats.MaxSeries)))))
	if err := (Message{Body: body}).Into(into); err != nil || len(into.Backends) != stats.MaxSeries {
		t.Errorf("got %d backends, %v", len(into.Backends), err)
	}
}

func TestAReportWithARejectedEntryIsNoBaseline(t *testing.T) {
	_, got := AskForStats(nil)
	if err := (Message{Body: []byte(`{"number":1,"samples":[{"n":"a","l":["odd"]},{"n":"b"}]}`)}).Into(got); err != nil || got.Number != 0 {
		t.Errorf("got %+v, %v", got, err)
	}
}

func TestADeltaThatDoesNotFitItsBaselineIsRejected(t *testing.T) {
	for _, body := range []string{
		`{"layout":{"backends":[2]}}`, `{"layout":{"backends":[-2]}}`, `{"layout":{"backends":[0,0]}}`,
		`{"layout":{"backends":[-1]}}`, `{"backends":[{}],"layout":{"backends":[0]}}`,
	} {
		_, into := AskForStats(&StatsReply{Stats: reportOf([]uint64{1, 1}), Number: 1})
		if err := (Message{Body: []byte(body)}).Into(into); !errors.Is(err, ErrInvalid) {
			t.Errorf("%s: got %v", body, err)
		}
	}
}

func TestEveryFieldThatAWorkerSendsChangesTheFingerprint(t *testing.T) {
	checkFingerprint(t, hashSample)
	checkFingerprint(t, hashBackend, "Workers", "Ejecting")
	checkFingerprint(t, hashAttempts)
	checkFingerprint(t, hashSeries)
}

// checkFingerprint clears each field of an example in turn.
func checkFingerprint[T any](t *testing.T, hash func(*maphash.Hash, *T), ignored ...string) {
	entry := golden.Example[T]()
	whole := fingerprint(new(maphash.Hash), entry, hash)
	var visit func(path string, v reflect.Value)
	visit = func(path string, v reflect.Value) {
		if !v.CanSet() || v.IsZero() {
			return
		}
		was := reflect.ValueOf(v.Interface())
		v.SetZero()
		if fingerprint(new(maphash.Hash), entry, hash) == whole {
			t.Errorf("%s is not hashed", path)
		}
		v.Set(was)
		switch v.Kind() {
		case reflect.Pointer:
			visit(path, v.Elem())
		case reflect.Slice, reflect.Array:
			visit(path, v.Index(0))
		case reflect.Struct:
			for f, field := range v.Fields() {
				if !slices.Contains(ignored, f.Name) {
					visit(path+"."+f.Name, field)
				}
			}
		}
	}
	visit(reflect.TypeFor[T]().Name(), reflect.ValueOf(entry).Elem())
}
