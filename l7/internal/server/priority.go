package server

import (
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/h2"
	"github.com/cirque-lb/lb/l7/internal/httpfield"
)

// needsEqualShares reports whether priorities are ignored on the connection. A trusted proxy carries the requests of
// many clients, and one of them must not delay the others.
func (c *Client) needsEqualShares() bool { return c.Server.View.Load().Trusts(c.addr.Unmap()) }

// responsePriority returns p with the changes that a backend or a filter has put into the head of the response.
func responsePriority(p h2.Priority, h l7.Header) h2.Priority {
	const name = "priority"
	for i := range h {
		if f := &h[i]; len(f.Name) == len(name) && httpfield.EqualFold(f.Name, name) {
			p = p.Overridden(f.Value)
		}
	}
	return p
}

// updatePriority handles a PRIORITY_UPDATE, which travels on another stream than its request and may overtake it.
func (c *ServerH3) updatePriority(id uint64, signal h2.Priority) {
	for _, st := range c.Streams {
		if st.began && st.stream.ID() == id {
			st.setPriority(st.priority.Updated(signal))
			return
		}
	}
	c.earlyPriorities.Put(id, signal)
}

// expirePriorities does for HTTP/3 what h2.Conn.ExpirePriorities does.
func (c *ServerH3) expirePriorities() {
	before := c.thread.Loop.Now() - c.thread.H2.Timeouts.Priority
	c.hasExpired = false
	for _, st := range c.Streams {
		if st.openedAt < before && st.stream.Buffered() > h2.ShortOutput {
			st.priority, c.hasExpired = st.priority.Updated(h2.Priority{}), true
		}
	}
	if c.hasExpired {
		for _, st := range c.Streams {
			st.setPriority(st.priority)
		}
	}
}

func (st *streamH3) setPriority(p h2.Priority) {
	if st.c.hasExpired {
		p = p.BesideExpired()
	}
	if !st.c.equalShares {
		st.priority = p
		st.stream.SetPriority(p.Urgency(), p.Incremental())
	}
}
