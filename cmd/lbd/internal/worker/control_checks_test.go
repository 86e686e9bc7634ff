package worker

import (
	"errors"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/stats"
)

// replying returns the connection of a supervisor to a worker that responds to each request with
// the results of reply.
func replying(t *testing.T, reply func(request message) (body any, fds []int)) *conn {
	t.Helper()
	supervisor, worker := pair(t)
	go supervisor.runReplies(func(message) {})
	go func() {
		for m, err := worker.receive(); err == nil; m, err = worker.receive() {
			body, fds := reply(m)
			worker.send(message{ID: m.ID}, body, fds)
		}
	}()
	return supervisor
}

// received returns a reply of a worker as the supervisor uses it.
func received[T any](t *testing.T, body T) (got T, err error) {
	t.Helper()
	c := replying(t, func(message) (any, []int) { return body, nil })
	_, err = c.call(t.Context(), "any", nil, nil, &got)
	return got, err
}

func TestAHelloWithImpossibleValuesIsRejected(t *testing.T) {
	udp := func(bind, actual string, numbers ...uint16) func(*helloReply) {
		s := datagramSockets{Bind: netip.MustParseAddrPort(bind), Actual: netip.MustParseAddrPort(actual), Numbers: numbers}
		return func(h *helloReply) { h.Datagrams = append(h.Datagrams, s) }
	}
	for _, c := range []struct {
		name   string
		change func(*helloReply)
		want   error
	}{
		{"usual", func(h *helloReply) { h.Disks = "1s 2s" }, nil},
		{"another protocol", func(h *helloReply) { h.Protocol, h.Threads = Protocol+1, 0 }, nil},
		{"long version", func(h *helloReply) { h.Version = strings.Repeat("1", maxName+1) }, errInvalid},
		{"no process", func(h *helloReply) { h.Processes = 0 }, errInvalid},
		{"many processes", func(h *helloReply) { h.Processes = maxProcesses + 1 }, errInvalid},
		{"no thread", func(h *helloReply) { h.Threads = 0 }, errInvalid},
		{"many threads", func(h *helloReply) { h.Threads = maxThreads + 1 }, errInvalid},
		{"path as a disk", func(h *helloReply) { h.Disks = "/etc/shadow" }, errInvalid},
		{"negative time-out", func(h *helloReply) { h.Disks = "-1s" }, errInvalid},
		{"configured UDP port", udp("127.0.0.1:443", "127.0.0.1:443", 1, 2), nil},
		{"assigned UDP port", udp("[::]:0", "0.0.0.0:40000"), nil},
		{"privileged UDP port", udp("127.0.0.1:0", "127.0.0.1:53"), errInvalid},
		{"another UDP port", udp("127.0.0.1:443", "127.0.0.1:4443"), errInvalid},
		{"another UDP address", udp("127.0.0.1:443", "0.0.0.0:443"), errInvalid},
		{"more UDP sockets than threads", udp("127.0.0.1:443", "127.0.0.1:443", 1, 2, 3), errInvalid},
		{"many UDP addresses", func(h *helloReply) {
			udp("127.0.0.1:443", "127.0.0.1:443")(h)
			h.Datagrams = slices.Repeat(h.Datagrams, maxDatagrams+1)
		}, errInvalid},
	} {
		h := helloReply{Protocol: Protocol, Processes: 1, Threads: 2}
		c.change(&h)
		if _, err := received(t, h); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", c.name, err, c.want)
		}
	}
}

func TestAWorkerCannotDrainWithoutEnd(t *testing.T) {
	for drain, want := range map[int64]int64{-1: 0, 5000: 5000, 1 << 62: maxDrain.Milliseconds()} {
		h, err := received(t, helloReply{Protocol: Protocol, Processes: 1, Threads: 1, Drain: drain})
		if err != nil || h.Drain != want {
			t.Errorf("%d ms: got %d ms, %v; want %d ms", drain, h.Drain, err, want)
		}
	}
}

func TestAWorkerRequestsCertificatesOnlyForDomains(t *testing.T) {
	valid := stats.CertificateRequest{Domain: "shop-1.example", Network: netip.MustParseAddr("192.0.2.1")}
	sent := pong{Certificates: []stats.CertificateRequest{valid}}
	for _, name := range []string{"", "-option", "..", "a/../b", "a b", "a\nb", "a?b=c", "*.example", strings.Repeat("a", maxName+1)} {
		sent.Certificates = append(sent.Certificates, stats.CertificateRequest{Domain: name})
	}
	if got, err := received(t, sent); err != nil || !slices.Equal(got.Certificates, []stats.CertificateRequest{valid}) {
		t.Errorf("got %q, %v", got.Certificates, err)
	}
}

func TestTheListsOfAWorkerAreBounded(t *testing.T) {
	if got, err := received(t, pong{LoopAges: make([]int64, maxThreads+1)}); err != nil || len(got.LoopAges) != maxThreads {
		t.Errorf("%d event loops, %v", len(got.LoopAges), err)
	}
	if got, err := received(t, make([]stats.Rejection, maxRejections+1)); err != nil || len(got) != maxRejections {
		t.Errorf("%d rejected requests, %v", len(got), err)
	}
	report := stats.Stats{Canaries: map[string]stats.CanaryOutcomes{}}
	for i := range maxCanaries + 1 {
		report.Canaries[strconv.Itoa(i)] = stats.CanaryOutcomes{}
	}
	if err := checkReply(&report); !errors.Is(err, errInvalid) {
		t.Errorf("too many canaries: %v", err)
	}
}

func TestImpossibleCountersOfAWorkerAreDropped(t *testing.T) {
	got, err := received(t, stats.Stats{
		Connections: -1, Requests: -1,
		Samples: []stats.Sample{
			{Labels: []string{"pool", "app"}, Value: 7},
			{Labels: []string{"pool"}, Value: 1},
			{Value: -2 * maxSample},
		},
		Backends: []stats.BackendLoad{
			{Active: -1, Connections: -1, Workers: 9, Ejecting: 9, Latency: &stats.Timing{Sum: 2 * maxSample}},
			{Active: 3, Latency: &stats.Timing{Sum: 1}},
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	if got.Connections != 0 || got.Requests != 0 || len(got.Samples) != 1 || got.Samples[0].Value != 7 {
		t.Errorf("got %+v", got)
	}
	if b := got.Backends[0]; b.Active != 0 || b.Connections != 0 || b.Workers != 0 || b.Ejecting != 0 || b.Latency != nil {
		t.Errorf("impossible values remain: %+v", b)
	}
	if b := got.Backends[1]; b.Active != 3 || b.Latency == nil {
		t.Errorf("valid values are lost: %+v", b)
	}
}

func TestDescriptorsThatNoRequestExpectsAreClosed(t *testing.T) {
	file, count := sent(t)
	c := replying(t, func(message) (any, []int) { return nil, []int{int(file.Fd())} })
	if fds, err := c.call(t.Context(), opPing, nil, nil, nil); !errors.Is(err, errInvalid) || len(fds) > 0 {
		t.Errorf("got %v, %v", fds, err)
	}
	if n := count() - 1; n != 0 {
		t.Errorf("%d descriptors stay open", n)
	}
}
