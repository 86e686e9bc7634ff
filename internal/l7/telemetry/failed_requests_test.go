package telemetry

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/stats"
)

func failedRequest(second, client, status int, path string) *stats.FailedRequest {
	return &stats.FailedRequest{Time: time.Unix(int64(second), 0),
		Client: netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(client)}), 1),
		Method: "GET", Path: path, Cause: stats.Cause{Status: status, Rejected: status < 500}}
}

func TestAScannerDisplacesNoOtherFailure(t *testing.T) {
	var list FailedRequests
	var tally Tally
	for status, path := range map[int]string{502: "/error", 413: "/upload", 404: "/visitor"} {
		list.Add(nil, failedRequest(0, 1, status, path), nil)
	}
	for i := range 2000 {
		route, r := &config.Route{Name: fmt.Sprint(i)}, failedRequest(i, i, 404, fmt.Sprint("/", i))
		list.Add(nil, failedRequest(i, 2, 404, r.Path), nil)
		list.Add(route, r, nil)
	}
	for i := range 2 * maxCauses {
		tally.Failed(&config.Route{Name: fmt.Sprint(i)}, stats.Cause{Status: 404, Rejected: true})
	}
	all := list.AppendTo(nil)
	has := func(path string) bool {
		return slices.ContainsFunc(all, func(r stats.FailedRequest) bool { return r.Path == path })
	}
	if len(all) > 2*maxGroups*MaxExamples || !has("/visitor") {
		t.Errorf("the list has %d entries; the visitor's 404 is among them: %v", len(all), has("/visitor"))
	}
	all = stats.LastFailures(all, 3)
	if len(all) != 3 || !has("/error") || !has("/upload") || all[0].Path != "/1999" {
		t.Errorf("the last three are %+v", all)
	}
	tally.Failed(nil, stats.Cause{Status: 502})
	counted := new(Failures).Collect([]*Tally{&tally}, time.Now())
	if len(counted) != maxCauses+1 || counted[0].Status != 502 {
		t.Errorf("%d causes are counted, and the first is %+v", len(counted), counted[0])
	}
}

func TestAFailedRequestHasNoSecretsAndNoControlCharacters(t *testing.T) {
	var list FailedRequests
	r := failedRequest(0, 1, 502, "/a\x1b\u009b\u202e\xff;id=hush?q=hush")
	r.Host = strings.Repeat("h", 5000)
	list.Add(nil, r, errors.New("get \"https://me:hush@auth/x?y=hush\":\nrefused"))
	got := list.AppendTo(nil)[0]
	if got.Path != "/a    " || len(got.Host) != stats.MaxFailureText || got.Error != `get "https://REDACTED@auth/x?REDACTED": refused` {
		t.Errorf("got %q, %q and a host of %d bytes", got.Path, got.Error, len(got.Host))
	}
}

func TestARepeatedFailureIsCountedWithoutAllocations(t *testing.T) {
	var list FailedRequests
	r := failedRequest(0, 1, 429, "/a?b")
	if n := testing.AllocsPerRun(99, func() { list.Add(nil, r, nil) }); n > 0 {
		t.Errorf("%v allocations", n)
	}
	if all := stats.LastFailures(list.AppendTo(list.AppendTo(nil)), 10); len(all) != 1 || all[0].Count != 200 {
		t.Errorf("two such threads list %+v", all)
	}
}
