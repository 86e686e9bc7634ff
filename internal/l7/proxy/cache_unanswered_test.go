package proxy

import (
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/poll"
)

func TestAPOSTWithoutAResponseInvalidatesItsURL(t *testing.T) {
	t.Parallel()
	for _, ends := range []string{"client", "backend"} {
		t.Run("the "+ends+" closes", func(t *testing.T) {
			executed, body := make(chan *peer, 1), make(chan string, 2)
			body <- "old"
			body <- "new"
			o := startOrigin(t, func(c *peer) {
				for head := c.request(); head != ""; head = c.request() {
					if strings.HasPrefix(head, "POST") {
						executed <- c
					} else {
						c.send(message("200 OK", "Cache-Control: max-age=60\r\n", <-body))
					}
				}
			})
			l := cached(t, labOptions{}, []string{"cache"}, o.addr)
			c := l.dial()
			c.get("/").want(t, "200", "old")
			poster := l.dial().send(postTo("/"))
			map[string]*peer{"client": poster, "backend": <-executed}[ends].Close()
			if !poll.Until(patience, time.Millisecond, func() bool { return c.get("/").body == "new" }) {
				t.Error("the cache still serves the old response")
			}
		})
	}
}
