package proxy

import (
	"errors"
	"fmt"
	"io"
	"net"
	"syscall"
	"testing"
	"time"
)

func limitedTCP(t *testing.T, filter string) string {
	return fmt.Sprintf("listeners: { web: { bind: \"127.0.0.1:1\", protocol: tcp, pool: app, filters: [%s] } }\n"+
		"pools: { app: { backends: [%q] } }\n", filter, startOrigin(t, func(c *peer) { c.send("!").readAll() }).addr)
}

// wantRelayed opens a connection, and checks whether it reaches the backend.
func (l *lab) wantRelayed(want bool) io.Closer {
	l.t.Helper()
	c, err := net.Dial("tcp", l.addr)
	if err == nil { // a reset may arrive before Dial returns
		l.t.Cleanup(func() { c.Close() })
		c.SetDeadline(time.Now().Add(patience))
		_, err = c.Read(make([]byte, 1))
	}
	if want && err != nil || !want && !errors.Is(err, syscall.ECONNRESET) {
		l.t.Fatalf("got error %v; want a relayed connection: %v", err, want)
	}
	return c
}

func TestATCPListenerLimitsTheOpenConnectionsOfAClient(t *testing.T) {
	t.Parallel()
	document := limitedTCP(t, "rate_limit: { in_flight: 2 }")
	from, to := startLab(t, labOptions{stock: true}, document), startLab(t, labOptions{stock: true}, document)
	first := from.wantRelayed(true)
	from.wantRelayed(true)
	from.wantRelayed(false)
	from.configure(document)
	from.wantRelayed(false)

	moveAll(t, from, to)
	to.wantRelayed(false)
	first.Close()
	to.await(func() bool { return to.proxy.Stats().Connections == 1 })
	to.wantRelayed(true)
	to.wantRelayed(false)
}

func TestATCPListenerLimitsTheRateOfConnections(t *testing.T) {
	t.Parallel()
	l := startLab(t, labOptions{stock: true}, limitedTCP(t, "rate_limit: { rate: 1/m, in_flight: 2 }"))
	l.wantRelayed(true)
	l.wantRelayed(false) // this must not keep the second permit
	l.outlast(time.Minute)
	l.wantRelayed(true)
}

func TestADryRunOrAnExemptionRejectsNoTCPConnection(t *testing.T) {
	t.Parallel()
	for _, filter := range []string{
		"rate_limit: { in_flight: 1, dry_run: true }", "{ rate_limit: { in_flight: 1 }, unless: { client: 127.0.0.0/8 } }",
	} {
		l := startLab(t, labOptions{stock: true}, limitedTCP(t, filter))
		l.wantRelayed(true)
		l.wantRelayed(true)
	}
}
