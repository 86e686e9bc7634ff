package server

import (
	"github.com/cirque-lb/lb/internal/l7/h2"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/l7"
)

// needsEqualShares reports whether priorities are ignored on the connection. They are ignored for a trusted proxy,
// because it carries the requests of many clients, and one client must not delay the others.
func (c *Client) needsEqualShares() bool { return c.Server.View.Load().Trusts(c.addr.Unmap()) }

// responsePriority returns the priority for sending a response. The default is the request's priority p. A large
// download gets the lowest priority instead, but only if the client uses priorities. A backend or a filter can override
// the result with a Priority header in the response.
func responsePriority(p h2.Priority, res *l7.Response) h2.Priority {
	if p != (h2.Priority{}) && (res.Length < 0 || res.Length > shortResponse) && isDownload(p, res) {
		p = p.Overridden("u=7, i")
	}
	const name = "priority"
	h := res.Header
	for i := range h {
		if f := &h[i]; len(f.Name) == len(name) && httpfield.EqualFold(f.Name, name) {
			p = p.Overridden(f.Value)
		}
	}
	return p
}

// shortResponse is a length in bytes. Responses up to this length are too short to delay others much.
const shortResponse = 256 << 10

// isDownload reports whether a response looks like a file download. An attachment is a download. So is a non-HTML
// response to a request with the priority "u=0, i". Browsers use that priority whenever the user follows a link, and
// keep it even if the link turns out to lead to a file.
func isDownload(p h2.Priority, res *l7.Response) bool {
	if res.Status != 200 && res.Status != 206 {
		return false
	}
	begins := func(name, prefix string) bool {
		value := res.Header.Get(name)
		return len(value) >= len(prefix) && httpfield.EqualFold(value[:len(prefix)], prefix)
	}
	if begins("content-disposition", "attachment") {
		return true
	}
	return p.Urgency() == 0 && p.Incremental() && !begins("content-type", "text/html") && !begins("content-type", "application/xhtml")
}

// updatePriority handles a PRIORITY_UPDATE frame. The frame travels on a different stream from its request, and may
// arrive before the request.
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
			st.priority, c.hasExpired = h2.Priority{}, true
		}
	}
	if c.hasExpired {
		for _, st := range c.Streams {
			st.setPriority(st.priority)
		}
	}
}

func (st *streamH3) setPriority(p h2.Priority) {
	if st.conn.hasExpired {
		p = p.BesideExpired()
	}
	if !st.conn.equalShares {
		st.priority = p
		st.stream.SetPriority(p.Urgency(), p.Incremental())
	}
}
