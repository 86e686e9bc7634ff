package proxy

import (
	"errors"
	"fmt"
	"testing"

	"github.com/cirque-lb/lb/l7"
)

const upgradeToChat = "GET /chat HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Key: a2V5\r\n\r\n"

func startLabWithResponsePhase(t *testing.T, blocking bool, addr string, phase func(*l7.Response) error) *lab {
	f := l7.Filter{Blocking: blocking, Response: func(_ *l7.Session, r *l7.Response) error { return phase(r) }}
	return startLab(t, labOptions{filters: map[string]l7.Filter{"f": f}}, routeWithFilters([]string{"f"}, addr))
}

// The backend sends its first bytes with the 101, so they arrive during a blocking phase.
func TestA101PassesTheResponsePhases(t *testing.T) {
	t.Parallel()
	for _, blocking := range []bool{false, true} {
		t.Run(fmt.Sprint("blocking=", blocking), func(t *testing.T) {
			l := startLabWithResponsePhase(t, blocking, startOrigin(t, acceptWebSocket).addr, func(r *l7.Response) error {
				r.Header.Add("x-seen", fmt.Sprint(r.Status))
				return nil
			})
			c := l.dial().send(upgradeToChat)
			if head := c.head(); field(head, "x-seen") != "101" {
				t.Errorf("got\n%s", head)
			}
			if got := c.body(5) + c.send("one").body(3); got != "helloONE" {
				t.Errorf("got %q", got)
			}
			r := l.raw()
			r.head(1, false, webSocketHead("/chat")...)
			r.want("HEADERS 1 :status=200 x-seen=101", `DATA 1 "hello"`)
			r.fr.WriteData(1, false, []byte("two"))
			r.want(`DATA 1 "TWO"`)
		})
	}
}

func TestAFilterThatRejectsA101OpensNoTunnel(t *testing.T) {
	t.Parallel()
	for status, phase := range map[string]func(*l7.Response) error{
		"HTTP/1.1 500 Internal Server Error": func(*l7.Response) error { return errors.New("no") },
		"HTTP/1.1 403 Forbidden":             func(r *l7.Response) error { r.Status = 403; return nil },
	} {
		for _, blocking := range []bool{false, true} {
			closed := make(chan struct{}, 2)
			o := startOrigin(t, func(c *peer) { acceptWebSocket(c); closed <- struct{}{} })
			c := startLabWithResponsePhase(t, blocking, o.addr, phase).dial()
			for range 2 { // the connection still carries requests, and none of the backend's bytes
				if got := c.send(upgradeToChat).response(); got.status != status {
					t.Fatalf("blocking=%v: got %+v, want %s", blocking, got, status)
				}
				<-closed
			}
		}
	}
}
