package engine

import (
	"time"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/h2"
)

// Some backends, such as Tomcat, close an HTTP/2 connection with ENHANCE_YOUR_CALM after a few cancelled requests or small
// frames. One client could then fail the requests of all others on that connection. So after such a GOAWAY, each
// connection to the backend serves one client at a time, as long as connections.per_backend leaves room.

// separatePeriod is how long clients stay apart after the last ENHANCE_YOUR_CALM.
const separatePeriod = 10 * time.Minute

// separatesClients reports whether clients must not share an HTTP/2 connection to e.
func (e *Endpoint) separatesClients(now time.Duration) bool {
	return int64(now) < e.separateUntil.Load()
}

// noteCalm begins a separatePeriod if the backend has asked for calm. Other nodes are exempt, because they limit
// cancellations as this node does.
func (c *clientH2) noteCalm() {
	if code, _ := c.conn.GoawayCode(); code == h2.EnhanceYourCalm && c.endpoint.Key.node == "" {
		c.endpoint.separateUntil.Store(int64(c.thread.Loop.Now() + separatePeriod))
	}
}

// connectionUser records whose requests a connection carries during a separatePeriod.
type connectionUser struct {
	client    fairshare.Client
	isOnly    bool // all requests on the connection come from client
	cancelled bool // a request was cancelled, which the backend may still hold against the connection
}

// suits reports whether x can use c without meeting another client's requests or cancellations.
func (c *clientH2) suits(x *Exchange) bool {
	return c.isIdle() && !c.user.cancelled || c.user.isOnly && c.user.client == x.ShareOwner()
}

// assignTo records that x is about to use c.
func (c *clientH2) assignTo(x *Exchange) {
	c.user.isOnly = c.endpoint.separatesClients(c.thread.Loop.Now()) && c.suits(x)
	if c.user.isOnly {
		c.user.client = x.ShareOwner()
	}
}

func (c *clientH2) isIdle() bool {
	return len(c.pending)+c.reserved == 0 && (c.conn == nil || c.conn.Streams() == 0)
}

// isSpent reports whether no other client could use c any more.
func (c *clientH2) isSpent() bool {
	return c.user.cancelled && c.isIdle() && c.endpoint.separatesClients(c.thread.Loop.Now())
}
