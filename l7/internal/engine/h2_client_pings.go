package engine

import (
	"time"
)

// gRPC servers close a connection at the fourth PING without a response frame in between, unless
// the PINGs are 5 minutes apart (gRFC A8).
const (
	maxQuickPings    = 3
	slowPingInterval = 310 * time.Second
)

// PingBudget limits the PINGs to a backend whose streams are silent.
type PingBudget struct {
	Spent  int           // PINGs since the last HEADERS or DATA frame
	LastAt time.Duration // loop time of the last PING
	Opened int           // streams that the connection had opened by then
}

// Spend counts a PING, or reports false if it has to wait. After the first PING, only a new request
// justifies an early one.
func (b *PingBudget) Spend(now time.Duration, opened int) bool {
	quick := b.Spent == 0 || b.Spent < maxQuickPings && opened > b.Opened
	if !quick && now-b.LastAt < slowPingInterval {
		return false
	}
	b.Spent, b.LastAt, b.Opened = b.Spent+1, now, opened
	return true
}

// Refill follows a HEADERS or DATA frame of the backend.
func (b *PingBudget) Refill() { b.Spent = 0 }
