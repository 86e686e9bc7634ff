package proxy

import (
	"net"
	"net/http"
	"runtime"
	"testing"
	"weak"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/testing/poll"
)

func TestAStoppedProxyGivesBackItsUDPPortAndItsMemory(t *testing.T) {
	var stopped weak.Pointer[engine.Engine]
	var addr string
	t.Run("with an open HTTP/3 connection", func(t *testing.T) {
		l := startLabH3(t, labOptions{}, listenerTLS("", startBackend(t, func(http.ResponseWriter, *http.Request) {})))
		exchangeH3(t, l.client(), newRequest(t, "GET", "/", nil))
		stopped, addr = weak.Make(l.proxy.engine), l.udp
		l.stop()
		<-l.ended
	})
	if !poll.Sparingly(patience, func() bool { runtime.GC(); return stopped.Value() == nil }) {
		t.Fatal("something still refers to the engine")
	}
	c, err := net.ListenPacket("udp", addr)
	if err != nil {
		t.Fatal(err)
	}
	c.Close()
}
