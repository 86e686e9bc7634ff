package stats

import (
	"net/netip"
	"strconv"
	"time"
)

// CertificateRequest reports that a client has asked for a domain that has no certificate yet.
type CertificateRequest struct {
	Domain string `json:"domain"`
	// Network is the client's network. It is used to share the queues of certificate requests fairly among clients.
	Network netip.Addr `json:"network"`
}

// Excerpt is a part of a message as a client sent it. Its text form is quoted like a string
// in Go, so that it cannot control a terminal.
type Excerpt []byte

func (e Excerpt) String() string { return strconv.Quote(string(e)) }

// MarshalText writes the quoted form.
func (e Excerpt) MarshalText() ([]byte, error) { return []byte(e.String()), nil }

// UnmarshalText reads the quoted form.
func (e *Excerpt) UnmarshalText(b []byte) error {
	text, err := strconv.Unquote(string(b))
	*e = Excerpt(text)
	return err
}

// Crash describes a worker that ended unexpectedly.
type Crash struct {
	Node    string    `json:"node,omitempty"` // set only in a cluster-wide list
	Time    time.Time `json:"time"`
	Worker  string    `json:"worker"` // Worker.Name
	PID     int       `json:"pid"`
	Version string    `json:"version"`
	Started time.Time `json:"started"`
	How     string    `json:"how"`              // the signal or exit status
	Output  string    `json:"output,omitempty"` // the last output of the Go runtime: a panic and its stacks
	Recording
}

// Recording holds the contents of a worker's flight recorder at the time when the worker exited. The flight recorder is
// a log of the latest requests.
type Recording struct {
	Begun    uint64            `json:"begun"` // requests since the worker started
	Ended    uint64            `json:"ended"`
	Failed   uint64            `json:"failed"`   // ended with a 5xx or without a response
	Requests []RecordedRequest `json:"requests"` // the last ones of each thread, newest first
}

// RecordedRequest is one request in a recorder; long texts are cut.
type RecordedRequest struct {
	Time     time.Time     `json:"time"`
	Thread   int           `json:"thread"`
	Method   string        `json:"method"`
	Listener string        `json:"listener"`
	Route    string        `json:"route"`
	Path     string        `json:"path"` // without the query
	UnderWay bool          `json:"under_way,omitempty"`
	Status   int           `json:"status,omitempty"` // 0 if in progress or without a response
	Took     time.Duration `json:"took,omitempty"`
}
