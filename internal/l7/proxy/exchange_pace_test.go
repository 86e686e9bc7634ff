package proxy

import (
	"strings"
	"sync/atomic"
	"testing"

	quicgo "github.com/quic-go/quic-go"
	"golang.org/x/net/http2"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/h3"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// startTileOrigin starts a backend that never responds to /tile, and counts these requests.
func startTileOrigin(t *testing.T) (addr string, tiles *atomic.Int64) {
	tiles = new(atomic.Int64)
	return startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			if strings.Contains(head, "/tile") {
				tiles.Add(1)
				c.readAll()
				return
			}
			c.send(ok)
		}
	}).addr, tiles
}

const screens, tilesPerScreen = 4, 40

func TestClientsMayCancelScreensOfTiles(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	t.Run("HTTP/2", func(t *testing.T) {
		addr, tiles := startTileOrigin(t)
		l := startLab(t, labOptions{}, pool(addr))
		l.letTimeFlow() // the proxy delays requests that follow many cancellations
		r, id := l.raw(), uint32(1)
		for screen := range int64(screens) {
			for i := range uint32(tilesPerScreen) {
				r.head(id+2*i, true, request("GET", "/tile")...)
			}
			l.await(func() bool { return tiles.Load() == (screen+1)*tilesPerScreen })
			for range tilesPerScreen {
				r.fr.WriteRSTStream(id, http2.ErrCodeCancel)
				id += 2
			}
		}
		r.head(id, false, request("POST", "/", "content-length", "2")...)
		r.fr.WriteData(id, true, []byte("xy"))
		if got := r.next(); !strings.Contains(got, ":status=200") {
			t.Errorf("got %s", got)
		}
	})
	t.Run("HTTP/3", func(t *testing.T) {
		addr, tiles := startTileOrigin(t)
		l := startLabH3(t, labOptions{}, listenerTLS("", addr))
		l.letTimeFlow() // the proxy delays requests that follow many cancellations
		r := l.raw()
		for screen := range int64(screens) {
			var open []*quicgo.Stream
			for range tilesPerScreen {
				if s := r.open(requestH3("GET", "/tile")); s != nil {
					s.Close()
					open = append(open, s)
				}
			}
			l.await(func() bool { return tiles.Load() == (screen+1)*tilesPerScreen })
			for _, s := range open {
				s.CancelRead(quicgo.StreamErrorCode(h3.RequestCancelled))
			}
		}
		if err := r.get("/"); err != nil {
			t.Error(err)
		}
	})
}

func TestCancelledRequestsReachTheBackendAtALimitedRate(t *testing.T) {
	t.Parallel()
	addr, _ := startTileOrigin(t)
	l := startLab(t, labOptions{}, pool(addr))
	r := l.raw()
	for i := range uint32(400) {
		r.head(2*i+1, true, request("GET", "/tile")...)
		r.fr.WriteRSTStream(2*i+1, http2.ErrCodeCancel)
	}
	r.fr.WritePing(false, [8]byte{})
	r.want("PONG")
	attempts := l.proxy.engine.View.Load().ByName["app"].Members[0].Load.Requests.Load()
	if most := int(engine.CancelBurst/engine.CancelCost) + 2; int(attempts) > most {
		t.Errorf("%d attempts, at most %d are permitted", attempts, most)
	}
}
