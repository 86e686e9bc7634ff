package control

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	type none = *struct{}
	formats := []golden.Format{
		operation[HelloRequest, HelloReply](OpHello),
		operation[[]SocketName, none](OpListen),
		operation[[]SocketName, none](OpUnlisten),
		operation[HeldRequest, []SocketName](OpHeld),
		operation[PackedConfig, none](OpPrepare),
		operation[CommitRequest, none](OpCommit),
		operation[none, PackedConfig](OpConfig),
		operation[[]SlotThread, none](OpAccept),
		operation[DatagramRequest, none](OpDatagrams),
		operation[netip.AddrPort, none](OpSteering),
		operation[state.State, none](OpState),
		operation[none, Pong](OpPing),
		operation[none, stats.Stats](OpStats),
		operation[none, []stats.FailedRequest](OpFailures),
		operation[stats.ConnectionQuery, stats.Connections](OpClients),
		operation[none, stats.Clients](OpTopClients),
		operation[api.CachePurge, PurgeReply](OpPurge),
		operation[api.CacheQuery, api.CacheExplanation](OpCached),
		operation[api.CacheQuery, []string](OpWithheld),
		operation[string, bool](OpDenied),
		operation[ServedRequest, bool](OpServed),
		operation[[][]byte, none](OpTickets),
		operation[[]terms.BackendID, none](OpRefused),
		operation[ResolverFiles, none](OpResolver),
		operation[LogsRequest, none](OpLogs),
		operation[DrainRequest, none](OpDrain),
		operation[int, none](OpDescriptor),
		operation[int, none](OpSigner),
		operation[api.ProfileRequest, []byte](OpProfile),
	}
	withoutFormat := []string{OpAbort, OpHeartbeat, OpTake, OpGive, OpDetach, OpBye} // no body, or that of OpStats
	operations := golden.Matches(`Op\w+ += "(.+?)"`, "messages.go")
	for op := range operations {
		if !slices.Contains(withoutFormat, op) &&
			!slices.ContainsFunc(formats, func(f golden.Format) bool { return f.Name == "op-"+op+".json" }) {
			t.Errorf("the operation %s is missing from this test", op)
		}
	}
	golden.Check(t, append(formats,
		golden.JSON[Message]("message.json"),
		operation[StatsRequest, StatsReply](OpStats+"-delta"),
		golden.Stable("protocol.json", map[string]any{
			"oldest version": OldestProtocol, "operations": operations,
			"frame":       golden.Must(encode(Message{ID: 1, Op: OpDescriptor}, FDBinary, 0)),
			"descriptors": []int{FDControl, FDBinary, FDAccess, FDCache, FDDisks},
			"variables":   []string{CacheVariable, DisksVariable, LimitsVariable},
		}),
	)...)
}

func operation[Request, Reply any](op string) golden.Format {
	return golden.JSON[struct {
		Request Request
		Reply   Reply
	}]("op-" + op + ".json")
}
