package stats

import (
	"math"
	"strings"
)

// Outcome says what a client got from one attempt: a request, a WebSocket, a TCP connection or a TLS handshake.
// telemetry.Record.Outcome decides it.
type Outcome uint8

// The outcomes. Lost is the zero value, so that a failure which nobody has foreseen does not count as a success.
const (
	Lost Outcome = iota
	Served
	Ignored // the attempt says nothing about the service, for example because its client was banned
)

// OutcomeNames lists the values of the metric label outcome, indexed by Outcome.
var OutcomeNames = [...]string{Lost: "lost", Served: "served", Ignored: "ignored"}

// AttemptKind is what clients attempt, in the plural. Kinds are judged separately, because one handshake stands for many
// requests.
type AttemptKind string

// The kinds of attempts. A WebSocket counts as a request.
const (
	RequestAttempts    AttemptKind = "requests"
	ConnectionAttempts AttemptKind = "connections"
	HandshakeAttempts  AttemptKind = "TLS handshakes"
)

// Place says where attempts arrive.
type Place struct {
	Kind     AttemptKind `json:"kind"`
	Listener string      `json:"listener,omitempty"`
	Route    string      `json:"route,omitempty"`
	// Host is the host of a request or the server name of a handshake. Clients choose it, so it is "" unless that name
	// has been served, and satisfies IsPlainHost.
	Host string `json:"host,omitempty"`
}

// IsPlainHost reports whether a name is a domain or an IP address in lower case, and so can be shown to an operator.
func IsPlainHost(name string) bool {
	return len(name) <= 253 && strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789.-_:[]") == ""
}

// Limits on the entries in a worker's Stats.Attempts. Only places with recent traffic have entries.
const (
	MaxAttempts = 1 << 17 // so that the worker's report fits into a message
	// MaxHostAttempts is the number of entries from which new hosts get none, because clients choose these names. A site has
	// one entry for its requests, one for its handshakes, and often one for the 404s of scanners.
	MaxHostAttempts = 3 * MaxSeries
)

// Attempts counts a worker's attempts at one place. An entry has either Served, Lost, Clients and Callers, or a Cause
// with FirstLosses and Displacing.
//
// Clients, FirstLosses and Displacing tell visitors from crawlers and scanners, which make many attempts from few networks.
type Attempts struct {
	// ID distinguishes the entry from those of other workers, and from an earlier one that was removed for being idle.
	ID uint64 `json:"id"`
	Place
	Served uint64 `json:"served,omitempty"`
	Lost   uint64 `json:"lost,omitempty"`
	// Clients counts each client that is served once in every 5 seconds.
	Clients uint64 `json:"clients,omitempty"`
	// FirstLosses counts the clients whose first attempt in 15 minutes was lost.
	FirstLosses uint64 `json:"first_losses,omitempty"`
	// Displacing counts the lost attempts of clients that have been served. Each served attempt gives its client a
	// credit, up to MaxCredit, and each of these losses takes one.
	Displacing uint64 `json:"displacing,omitempty"`
	// Callers covers the served and the lost attempts. Clients cannot replace it, because each listener and each worker
	// counts the same client again.
	Callers Callers `json:"callers,omitempty"`
	Cause   Cause   `json:"cause,omitzero"` // without Route and Backend; every loss that is no error counts as Rejected
}

// Callers says whether attempts came from one client or from several. It is 0 for none, SeveralCallers, or a hash of the only
// client's network that is too short to identify it.
type Callers uint16

// SeveralCallers stands for more than one client.
const SeveralCallers Callers = math.MaxUint16

// Add includes more callers.
func (c *Callers) Add(more Callers) {
	if *c == 0 {
		*c = more
	} else if more != 0 && more != *c {
		*c = SeveralCallers
	}
}

// MaxCredit is the most that a client which is no longer served can add to Attempts.Displacing.
const MaxCredit = 12
