package stats

import (
	"cmp"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/words"
)

// MaxFailures limits how many distinct causes of failure a worker reports. Half of the entries are reserved for errors
// and half for rejections, so that a scanner's 404s cannot displace the errors.
const MaxFailures = 4 * MaxSeries

// Failure counts a worker's failed requests that share one cause. If the cause goes away and later returns, the count
// starts again.
type Failure struct {
	Cause
	Count uint64 `json:"count"`
}

// Cause says where and how a request failed. It contains no text from a client or a backend, so every user may see it.
type Cause struct {
	Route   string    `json:"route,omitempty"` // as in Stats.Routes
	Pool    string    `json:"pool,omitempty"`
	Backend string    `json:"backend,omitempty"` // the one that got the last attempt
	Status  int       `json:"status,omitempty"`  // 0 if no response was sent
	GRPC    GRPCCode  `json:"grpc_status,omitempty"`
	Reason  lb.Reason `json:"reason,omitempty"` // "" if the status comes from a backend or the route's `respond`

	// Rejected is true for a rejection, such as a 404 or a 429, and false for an error in lbd or a backend. Any client
	// can provoke rejections.
	Rejected bool `json:"rejected,omitempty"`
}

// RedirectLoop is the reason in a Cause if the response redirects the client to the URL that it has just requested.
const RedirectLoop lb.Reason = "redirect_loop"

// Moved is the reason in the Cause of Attempts if a backend responds with a 301 or 308 to another public host.
const Moved lb.Reason = "moved"

// ToHTTPS is the reason in the Cause of Attempts if a backend redirects a plain request to the same URL with HTTPS.
const ToHTTPS lb.Reason = "to_https"

// NoRoute takes the place of the route's name for requests that have none.
const NoRoute = "(none)"

// String describes the response and its source, such as "status 502 (upstream_tls) at shop/10.0.1.1:8443".
func (c Cause) String() string {
	text := "no response"
	switch {
	case c.GRPC != 0:
		text = "gRPC status " + c.GRPC.String()
	case c.Status != 0:
		text = "status " + strconv.Itoa(c.Status)
	}
	if c.Reason != "" {
		text += " (" + string(c.Reason) + ")"
	}
	switch {
	case c.Backend != "":
		return text + " at " + c.BackendID().String()
	case c.Pool != "":
		return text + " in pool " + c.Pool
	}
	return text
}

// BackendID identifies the backend, if Backend is set.
func (c Cause) BackendID() terms.BackendID { return terms.BackendID{Pool: c.Pool, Address: c.Backend} }

// GRPCCode is a grpc-status. Successful calls and plain HTTP requests have 0.
type GRPCCode uint8

var grpcNames = [...]string{"OK", "CANCELLED", "UNKNOWN", "INVALID_ARGUMENT", "DEADLINE_EXCEEDED", "NOT_FOUND", "ALREADY_EXISTS",
	"PERMISSION_DENIED", "RESOURCE_EXHAUSTED", "FAILED_PRECONDITION", "ABORTED", "OUT_OF_RANGE", "UNIMPLEMENTED", "INTERNAL",
	"UNAVAILABLE", "DATA_LOSS", "UNAUTHENTICATED"}

const grpcUnknown = 2

// ParseGRPCCode parses a grpc-status value. Like gRPC clients, it treats an undefined value as UNKNOWN.
func ParseGRPCCode(field string) GRPCCode {
	code, err := strconv.Atoi(cmp.Or(field, "0"))
	if err != nil || code < 0 || code >= len(grpcNames) {
		return grpcUnknown
	}
	return GRPCCode(code)
}

func (c GRPCCode) String() string {
	if int(c) >= len(grpcNames) {
		return grpcNames[grpcUnknown]
	}
	return grpcNames[c]
}

// Bounds on the list of failed requests.
const (
	MaxFailedRequests = 1000 // entries that a worker, a node or a cluster reports
	MaxFailureText    = 400  // bytes in each text of an entry
	MaxFailureHead    = 512  // bytes that are kept of a malformed request
)

// FailedRequest is an entry in the list of `lbctl why`: a request, an attempt, a TCP connection or a TLS handshake that has
// failed. It names a client and a path, so only operators may see it.
type FailedRequest struct {
	Node     string         `json:"node,omitempty"` // set only in a cluster-wide list
	Time     time.Time      `json:"time"`           // when it last happened
	Count    uint64         `json:"count"`          // the client had this same failure at least this many times
	Listener string         `json:"listener"`
	Client   netip.AddrPort `json:"client"` // port 0 if the address was reported by a trusted proxy
	Method   string         `json:"method,omitempty"`
	Host     string         `json:"host,omitempty"` // for a handshake, the server name
	Path     string         `json:"path,omitempty"` // without the query
	Cause
	Error   string `json:"error,omitempty"`   // the text of the error, or the grpc-message
	Retried bool   `json:"retried,omitempty"` // another attempt followed, so the client may have noticed nothing

	Head      Excerpt `json:"head,omitempty"`      // the first bytes of a malformed request, without its secrets
	Handshake string  `json:"handshake,omitempty"` // why a handshake failed, as in lbd_tls_handshake_failures_total
}

// Sanitize replaces the strings in r with copies that are limited in length and safe to print on a terminal.
func (r *FailedRequest) Sanitize() {
	for _, text := range [...]*string{&r.Listener, &r.Method, &r.Host, &r.Path, &r.Route, &r.Pool,
		&r.Backend, (*string)(&r.Reason), &r.Error, &r.Handshake} {
		*text = strings.Clone(words.Printable((*text)[:min(len(*text), MaxFailureText)]))
	}
	r.Head = r.Head[:min(len(r.Head), MaxFailureHead)]
	r.Client = netip.AddrPortFrom(r.Client.Addr().WithZone(""), r.Client.Port())
}

// FailureType is what went wrong, regardless of where and for whom.
type FailureType struct {
	status    int
	grpc      GRPCCode
	reason    lb.Reason
	handshake string
}

// Type returns what went wrong.
func (r *FailedRequest) Type() FailureType {
	return FailureType{r.Status, r.GRPC, r.Reason, r.Handshake}
}

// LastFailures merges duplicate entries, and returns at most limit of them, newest first. It overwrites its argument.
//
// If there are too many entries, it keeps a varied selection. Each failure type gets an equal share of the list. That
// share is divided among the routes and backends, and their shares are divided among the clients. For example,
// yesterday's only 502 is kept, no matter how many 404s have followed it.
func LastFailures(all []FailedRequest, limit int) []FailedRequest {
	newestFirst := func(a, b FailedRequest) int { return b.Time.Compare(a.Time) }
	slices.SortStableFunc(all, newestFirst)
	all = mergeRepetitions(all)
	all = roundRobin(all, func(r *FailedRequest) any { return [2]any{r.Cause, r.Client.Addr()} })
	all = roundRobin(all, func(r *FailedRequest) any { return r.Cause })
	all = roundRobin(all, func(r *FailedRequest) any { return r.Type() })
	all = append([]FailedRequest{}, all[:min(len(all), limit)]...)
	slices.SortStableFunc(all, newestFirst)
	return all
}

// mergeRepetitions adds up the entries that several threads have for the same request.
func mergeRepetitions(all []FailedRequest) []FailedRequest {
	type request struct {
		cause   Cause
		client  netip.Addr
		retried bool
		texts   [7]string
	}
	merged, index := all[:0], map[request]int{}
	for _, r := range all {
		key := request{r.Cause, r.Client.Addr(), r.Retried,
			[...]string{r.Node, r.Listener, r.Method, r.Host, r.Path, r.Handshake, string(r.Head)}}
		if i, known := index[key]; known {
			merged[i].Count += r.Count
			continue
		}
		index[key] = len(merged)
		merged = append(merged, r)
	}
	return merged
}

// roundRobin returns the first entry of each group, then the second of each, and so on.
func roundRobin(all []FailedRequest, groupOf func(*FailedRequest) any) []FailedRequest {
	var rounds [][]FailedRequest
	taken := map[any]int{}
	for i := range all {
		group := groupOf(&all[i])
		round := taken[group]
		taken[group]++
		if round == len(rounds) {
			rounds = append(rounds, nil)
		}
		rounds[round] = append(rounds[round], all[i])
	}
	return slices.Concat(rounds...)
}
