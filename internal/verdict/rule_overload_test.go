package verdict

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/clientaddr"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
)

func TestAnOverloadIsDescribedForTheSumOfTheNodes(t *testing.T) {
	clients := map[netip.Addr]int{netip.MustParseAddr("192.0.2.1"): 60}
	for _, c := range []struct {
		overload     stats.Overload
		sent, active int
		text, do     string
	}{
		{stats.Overload{Waiting: 400, Adaptive: true}, 300, 20,
			"240 requests a second arrive, and it serves 120; 200 wait in lbd; the heaviest clients: 192.0.2.1 (60 %)", "rate_limit"},
		{stats.Overload{InBackends: true}, 600,
			500, "240 requests a second arrive, and it serves 120; 1000 wait in the backends", "adaptive: true"},
		{stats.Overload{InBackends: true, Waiting: 400}, 600, 500, "1000 wait in the backends", "adaptive: true"},
		{stats.Overload{InBackends: true, Waiting: 400, HasQueue: true}, 600, 500, "1000 wait in the backends", "lower the limits"},
		{stats.Overload{Waiting: 400, HasQueue: true}, 300, 20, "200 wait in lbd", "raise the limits"},
		{stats.Overload{Waiting: 40, Adaptive: true}, 300, 20, "", ""}, // a short queue
		{stats.Overload{InBackends: true}, 300, 3, "", ""},             // it has drained
		{stats.Overload{SlowClients: 70, Unanswered: 1}, 300, 71, "held by slow clients: its backends wait for 140 slow", "buffer: true"},
		{stats.Overload{SlowClients: 70}, 300, 70, "", ""}, // they delay nobody
		{stats.Overload{SlowClients: 2, Unanswered: 498, InBackends: true}, 600, 500, "is overloaded", "add backends"},
	} {
		o := c.overload
		o.Pool, o.Clients, o.Requests = "app", clients, 100
		load := stats.BackendLoad{
			ID: terms.BackendID{Pool: "app", Address: "a"}, Requests: uint64(c.sent), Active: c.active,
			Latency: &stats.Timing{Counts: []uint64{300}},
		}
		var h History
		h.Begin(time.Unix(0, 0), stats.Stats{Overloads: []stats.Overload{{Pool: "app", Waiting: o.Waiting / 4}}})
		h.Add(time.Unix(5, 0), stats.Stats{Overloads: []stats.Overload{o}, Backends: []stats.BackendLoad{load}})
		got, _ := Judge(h.Report("a", nil, nil), h.Report("b", nil, nil))
		if len(got) != min(1, len(c.text)) ||
			len(got) == 1 && !(strings.Contains(got[0].Text, c.text) && strings.Contains(got[0].Do, c.do)) {
			t.Errorf("got %+v, want %q", got, c.text)
		}
	}
}

func TestAMaskedReportNamesOnlyTheNetworksOfHeavyClients(t *testing.T) {
	clients := map[netip.Addr]int{netip.MustParseAddr("192.0.2.1"): 50, netip.MustParseAddr("192.0.2.2"): 30}
	r := Report{Short: Window{Length: Step, Queues: map[string]Queue{"app": {Waiting: 50, Requests: 100, Clients: clients}}}}
	r.MaskClients(&clientaddr.Mask{Bits4: 24, Bits6: 48})
	if got, _ := Judge(&r); len(got) != 1 || !strings.HasSuffix(got[0].Text, "the heaviest clients: 192.0.2.0 (80 %)") {
		t.Errorf("got %+v", got)
	}
}

func TestManyNewAddressesAreToldFromAFewHeavyOnes(t *testing.T) {
	for _, c := range []struct {
		heaviest, fromNew int
		challenges        bool
		who, cure         string
	}{
		{1, 90, false, "; 90 % come from new addresses", "add the filter `challenge`"},
		{1, 90, true, "; 90 % come from new addresses", "past the challenge"},
		{80, 60, false, "; the heaviest clients: 192.0.2.1 (80 %)", "rate_limit"},
		{1, 10, false, "", ""},
	} {
		q := Queue{Requests: 100, FromNew: c.fromNew, Challenges: c.challenges, Clients: map[netip.Addr]int{netip.MustParseAddr("192.0.2.1"): c.heaviest}}
		if who, cure := q.causes(); who != c.who || !strings.Contains(cure, c.cure) || c.cure == "" && cure != "" {
			t.Errorf("%+v: got %q and %q", c, who, cure)
		}
	}
}

func TestABusyBackendIsListedUnderTheSlowClientsThatHoldItsPool(t *testing.T) {
	got := Fold([]api.Problem{
		{Subject: "backend app/unix:/run/a", Kind: KindBusy},
		{Subject: "backend other/b:80", Kind: KindBusy},
		{Subject: "backend app/c:80", Kind: "down"},
		new(Queue).slowClients("app"),
	})
	if len(got) != 3 || len(got[2].Related) != 1 || !strings.HasPrefix(got[2].Related[0], "backend app/unix:") {
		t.Errorf("got %+v", got)
	}
}

func TestBodiesThatKeepOverflowingTheBufferAreAProblem(t *testing.T) {
	for _, c := range []struct {
		cause string
		count float64
		do    string
	}{{"quota", 20, "limits.buffer"}, {"disk", 20, "node.data_dir"}, {"quota", 1, ""}} {
		var h History
		h.Begin(time.Unix(0, 0), stats.Stats{})
		h.Add(time.Unix(5, 0), stats.Stats{Samples: []stats.Sample{
			{Name: "lbd_buffer_overflows_total", Labels: []string{"pool", "app", "cause", c.cause}, Value: c.count},
		}})
		got, _ := Judge(h.Report("a", nil, nil))
		if len(got) != min(1, len(c.do)) || len(got) == 1 && (got[0].Subject != "buffer of pool app" || !strings.Contains(got[0].Do, c.do)) {
			t.Errorf("%+v: got %+v", c, got)
		}
	}
}
