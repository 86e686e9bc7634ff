package proxy

import "github.com/cirque-lb/lb/internal/l7/handover"

// Handover is a group of open connections on its way to another process, with their sockets and their state. The state
// includes TLS keys, so exactly one process may pass it to Import or Reclaim.
type Handover = handover.Group

// Formats is a set of the versioned parts of a Handover.
type Formats = handover.Formats

// SupportedFormats are those that this build reads and writes.
const SupportedFormats = handover.Supported

// ParseFormats returns the formats among the Names that another build has sent.
func ParseFormats(names []string) Formats { return handover.ParseFormats(names) }

// DecodeHandover is the inverse of Handover.Encode. The result owns the first descriptors of fds. Their number is also
// returned with an error.
func DecodeHandover(text []byte, fds []int) (h *Handover, sockets int, err error) {
	return handover.Decode(text, fds)
}

// Export passes the open connections to give, as soon as they can move to a receiver that reads these formats. While reads
// is 0 it passes none, but a drain spares them. give runs on the loops, must not block, and owns the sockets. Each group
// needs a call of Transferred or Reclaim. Until then it counts as open, and once 64 sockets or 4 MiB wait for that, the others are
// still served here. Another call replaces the receiver.
func (p *Proxy) Export(reads Formats, give func(*Handover)) { p.server.Export(reads, give) }

// EndExport ends that. The remaining connections drain if the proxy drains.
func (p *Proxy) EndExport() { p.server.EndExport() }

// Transferred counts a group as closed, because another process has it now, or may have it if it has not confirmed that.
func (p *Proxy) Transferred(h *Handover, confirmed bool) { p.server.Transferred(h, confirmed) }

// Reclaim serves an exported group again, even if its listener or backend was removed in the meantime. If the receiver has
// rejected it, it stays until Export names another one.
func (p *Proxy) Reclaim(h *Handover, rejected bool) { p.server.Reclaim(h, rejected) }

// Reserve validates a group of another process, and reports why this proxy cannot serve it, or nil. It neither reads nor
// writes the sockets. After nil the group counts as open, so that a drain cannot end, until Import or Cancel.
func (p *Proxy) Reserve(h *Handover) error {
	p.mu.Lock() // the loops must get a configuration before the groups that are bound to it
	defer p.mu.Unlock()
	return p.server.Reserve(h)
}

// Import serves a reserved group, and owns its sockets.
func (p *Proxy) Import(h *Handover) { p.server.Import(h) }

// Cancel ends a reservation. The caller still owns the sockets.
func (p *Proxy) Cancel(h *Handover) { p.server.Cancel(h) }
