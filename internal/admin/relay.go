package admin

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/api"
)

// Traffic is spread over a cluster, so one node's counters are misleading. With the "node" query parameter, a server
// relays a request to another node, or sends it to all nodes and adds up their responses (sum.go). Nodes exchange these
// counters only on request.

// AllNodes is the value of the "node" parameter that selects the whole cluster.
const AllNodes = "*"

// unansweredHeader is set on a response that combines the results of all nodes. It lists the nodes that did not answer,
// and whose results are therefore missing.
const unansweredHeader = "Cirque-Unanswered"

// Bounds of relayed requests.
const (
	relayedAtOnce = 32
	readPatience  = 4 * time.Second // long enough to outlast a supervisor upgrade
	relayAgain    = 250 * time.Millisecond
	// relayedTime limits the handling of a relayed request. It is shorter than the cluster's own timeout for the call,
	// so that the handler's error still reaches the caller.
	relayedTime = 9 * time.Second
)

var (
	anyNode = param{"node", "string", "name of the node that responds, or * for the sum of all nodes; the header " +
		unansweredHeader + " lists missing ones"}
	oneNode = param{"node", "string", "name of the node that executes the request"}
)

// relayedAlone lists the paths that can be relayed to one node, but not to the whole cluster. A node accepts relayed
// requests only for these paths and for those in the sums table (sum.go). This limits what someone can do with just the
// cluster key. For example, they cannot trigger an upgrade.
var relayedAlone = []string{"/v1/nodes/drain", "/v1/explain", drainsPath}

// A Cluster carries requests to other nodes, as cluster.Cluster does.
type Cluster interface {
	Roster() []api.Peer
	Call(ctx context.Context, peer, topic string, request []byte) ([]byte, error)
}

// RelayTopic is the topic name under which Cluster.Call sends admin requests to another node. There, the handler
// returned by Relay serves them.
const RelayTopic = "admin"

type relayedRequest struct {
	Method   string `json:"method"`
	URI      string `json:"uri"`
	Match    string `json:"match,omitempty"` // the header If-Match
	Body     []byte `json:"body,omitempty"`
	By       string `json:"by,omitempty"`
	ReadOnly bool   `json:"read_only,omitempty"` // the request came from an address that hides secrets
}

// relayedResponse is a node's response to a relayed request, and is sent gzipped. The type implements
// http.ResponseWriter.
type relayedResponse struct {
	Clock  time.Time       `json:"clock,omitzero"` // the responding node's current time
	Status int             `json:"status"`
	Body   json.RawMessage `json:"body"`
}

func (r *relayedResponse) Header() http.Header    { return http.Header{} }
func (r *relayedResponse) WriteHeader(status int) { r.Status = status }
func (r *relayedResponse) Write(p []byte) (int, error) {
	r.Body = append(r.Body, p...)
	return len(p), nil
}

// err returns the *Error of a response, or nil.
func (r relayedResponse) err() error {
	if r.Status == http.StatusOK {
		return nil
	}
	e := new(Error)
	return cmp.Or(json.Unmarshal(r.Body, e), error(e))
}

// clockOffset compares the clock in a response that has just arrived with this node's clock.
func (r relayedResponse) clockOffset(node string, askedAt time.Time) clockOffset {
	if r.Clock.IsZero() {
		return clockOffset{}
	}
	return clockOffset{node, time.Until(r.Clock), r.Clock.Sub(askedAt)}
}

// Relay returns the handler for the requests of other nodes. A request that came from a read-only address keeps its
// limited rights.
func Relay(ctx context.Context, c Control, o Options) func(request []byte) ([]byte, error) {
	o.Cluster = nil // never relay a request a second time
	servers := map[bool]*endpointServer{false: newAPI(c, o, modifies), true: newAPI(c, o, everyUser)}
	return func(request []byte) ([]byte, error) {
		var r relayedRequest
		if err := json.Unmarshal(request, &r); err != nil {
			return nil, fmt.Errorf("read the request: %w", err)
		}
		ctx, cancel := context.WithTimeout(ctx, relayedTime)
		defer cancel()
		var packed bytes.Buffer
		z, _ := gzip.NewWriterLevel(&packed, gzip.BestSpeed) // the level is valid
		err := errors.Join(json.NewEncoder(z).Encode(servers[r.ReadOnly].execute(ctx, r)), z.Close())
		return packed.Bytes(), err
	}
}

// execute serves a relayed request on this node.
func (a *endpointServer) execute(ctx context.Context, relayed relayedRequest) relayedResponse {
	w := relayedResponse{Clock: time.Now(), Status: http.StatusOK}
	r, err := http.NewRequestWithContext(context.WithValue(ctx, peerKey{}, client{name: relayed.By}),
		relayed.Method, relayed.URI, bytes.NewReader(relayed.Body))
	if err != nil {
		WriteError(&w, badRequest("%v", err))
		return w
	}
	if relayed.Match != "" {
		r.Header.Set("If-Match", relayed.Match)
	}
	for _, e := range slices.Concat(a.endpoints(), a.dashboardEndpoints(), a.verdictEndpoints()) {
		if e.method == r.Method && e.path == r.URL.Path && e.access <= a.access && e.isRelayed() {
			a.serve(e)(&w, r)
			return w
		}
	}
	WriteError(&w, &Error{
		Status: http.StatusNotFound, Code: CodeNotFound, Detail: "other nodes cannot request " + r.Method + " " + r.URL.Path,
	})
	return w
}

func (e endpoint) isRelayed() bool {
	return slices.ContainsFunc(e.query, func(p param) bool { return p.name == anyNode.name })
}

// withNodeParameter declares the "node" query parameter on each endpoint that can be relayed.
func withNodeParameter(all []endpoint) []endpoint {
	for i, e := range all {
		if (e.method == http.MethodGet || e.path == closePath) && sums[e.path] != nil {
			all[i].query = append(slices.Clip(e.query), anyNode)
		} else if slices.Contains(relayedAlone, e.path) {
			all[i].query = append(e.query, oneNode)
		}
	}
	return all
}

// route serves a request on the nodes that the request's "node" parameter selects.
func (a *endpointServer) route(c *call) error {
	query := c.r.URL.Query()
	node := query.Get(anyNode.name)
	self, others := a.nodes()
	if self == "" && node != "" && node != AllNodes {
		s, err := a.control.Drains(c.r.Context())
		self = s.Node
		if err != nil {
			return err
		}
	}
	switch {
	case wantsStream(c.r) && a.cluster != nil && (node == AllNodes || slices.Contains(others, node)):
		return a.streamNodes(c, node)
	case node == "" || node == self || node == AllNodes && len(others) == 0:
		return c.endpoint.handle(c)
	case node == AllNodes && !slices.Contains(c.endpoint.query, anyNode):
		return badRequest("%s %s needs the name of one node", c.r.Method, c.r.URL.Path)
	case node != AllNodes && !slices.Contains(others, node):
		return &Error{
			Status: http.StatusNotFound, Code: CodeNotFound, Detail: fmt.Sprintf("there is no node %q", node),
			Hint: "`lbctl node list` lists the nodes",
		}
	}
	query.Del(anyNode.name)
	body, err := io.ReadAll(http.MaxBytesReader(nil, c.r.Body, maxRequest))
	if err != nil {
		return badRequest("read the request: %v", err)
	}
	c.subject = "node " + node
	r := relayedRequest{Method: c.r.Method, URI: c.r.URL.Path + "?" + query.Encode(),
		Match: c.r.Header.Get("If-Match"), Body: body, By: peer(c.r).name + " on " + self, ReadOnly: a.access == everyUser}
	if node == AllNodes {
		sum, unanswered, err := a.askAll(c.r.Context(), c.r.URL.Path, r)
		if err != nil {
			return err
		}
		c.w.Header()[unansweredHeader] = unanswered
		return writeJSON(c.w, sum)
	}
	res, err := a.ask(c.r.Context(), node, r)
	if err != nil {
		e := &Error{
			Status: http.StatusGatewayTimeout, Code: CodeUnknown, Detail: err.Error(),
			Hint: "`lbctl node list` shows its state; run lbctl there",
		}
		if c.endpoint.access == modifies {
			// Warn that the change may still happen, because a stalled node reads the request once it resumes.
			e.Detail += "; it may still execute the request"
		}
		return e
	}
	if err := res.err(); err != nil {
		return err
	}
	return writeJSON(c.w, res.Body)
}

// nodes returns the name of this node, and the names of the other nodes that have not left. On a standalone node, both
// results are empty.
func (a *endpointServer) nodes() (self string, others []string) {
	if a.cluster == nil {
		return "", nil
	}
	for _, p := range a.cluster.Roster() {
		if p.Self {
			self = p.Name
		} else if p.State != api.PeerLeft {
			others = append(others, p.Name)
		}
	}
	return self, others
}

// gather sends a GET request to all nodes, and returns the sum of their responses. gather fails only if the request
// fails on this node.
func (a *endpointServer) gather(ctx context.Context, path string, query url.Values) (sum any, unanswered []string, err error) {
	return a.askAll(ctx, path, relayedRequest{Method: http.MethodGet, URI: path + "?" + query.Encode(), ReadOnly: a.access == everyUser})
}

// askAll is like the gather method, but is not limited to GET requests.
func (a *endpointServer) askAll(ctx context.Context, path string, r relayedRequest) (sum any, unanswered []string, err error) {
	self, others := a.nodes()
	if path == statusPath {
		r.URI = evidencePath
	}
	responses := make([]relayedResponse, len(others))
	clocks := make([]clockOffset, len(others))
	var asking sync.WaitGroup
	for i, node := range others {
		asking.Go(func() {
			askedAt := time.Now()
			// Ignore the error. The node is listed as unanswered below, and this node's status shows why.
			responses[i], _ = a.ask(ctx, node, r)
			clocks[i] = responses[i].clockOffset(node, askedAt)
		})
	}
	own := a.execute(ctx, r)
	asking.Wait()
	if own.err() != nil {
		return nil, nil, own.err()
	}
	answers := []answer[json.RawMessage]{{node: self, value: own.Body}}
	for i, res := range responses {
		if res.Status == http.StatusOK {
			answers = append(answers, answer[json.RawMessage]{others[i], res.Body, clocks[i]})
			// Any other status counts as no answer, except a 404 to a GET request. That 404 is a valid answer: a node
			// with its own configuration file may not have the requested backend. But an older node lacks lastMinutesPath.
		} else if res.Status != http.StatusNotFound || r.Method != http.MethodGet || path == lastMinutesPath {
			unanswered = append(unanswered, others[i])
		}
	}
	sum, err = sums[path](answers, unanswered)
	return sum, unanswered, err
}

// ask sends a request to another node. A failed GET request is repeated as long as that node is alive.
func (a *endpointServer) ask(ctx context.Context, node string, r relayedRequest) (res relayedResponse, err error) {
	if r.Method == http.MethodGet || strings.HasPrefix(r.URI, closePath) {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, readPatience, fmt.Errorf("node %s sent no response within %s", node, readPatience))
		defer cancel()
	}
	select {
	case a.relaying <- struct{}{}:
		defer func() { <-a.relaying }()
	case <-ctx.Done():
		return res, context.Cause(ctx)
	}
	request, _ := json.Marshal(r) // cannot fail, because r holds only strings, bytes and a bool
	reply, err := a.cluster.Call(ctx, node, RelayTopic, request)
	for err != nil && r.Method == http.MethodGet && ctx.Err() == nil && a.isAlive(node) {
		time.Sleep(relayAgain)
		reply, err = a.cluster.Call(ctx, node, RelayTopic, request)
	}
	if err != nil {
		return res, cmp.Or(context.Cause(ctx), err)
	}
	z, err := gzip.NewReader(bytes.NewReader(reply))
	if err == nil {
		err = json.NewDecoder(io.LimitReader(z, maxAnswer)).Decode(&res)
	}
	if err != nil {
		return relayedResponse{}, fmt.Errorf("read the response of node %s: %w", node, err)
	}
	return res, nil
}

// askFor decodes the response of another node to a GET request, and reports whether there was one.
func (a *endpointServer) askFor(ctx context.Context, node, uri string, into any) bool {
	res, err := a.ask(ctx, node, relayedRequest{Method: http.MethodGet, URI: uri, ReadOnly: true})
	return err == nil && res.err() == nil && json.Unmarshal(res.Body, into) == nil
}

// askLivePeers returns the responses that arrive from the other live nodes.
func askLivePeers[T any](ctx context.Context, a *endpointServer, uri string) map[string]T {
	var mu sync.Mutex // guards responses
	var asking sync.WaitGroup
	responses := map[string]T{}
	_, others := a.nodes()
	for _, node := range others {
		asking.Go(func() {
			var response T
			if a.isAlive(node) && a.askFor(ctx, node, uri, &response) {
				mu.Lock()
				defer mu.Unlock()
				responses[node] = response
			}
		})
	}
	asking.Wait()
	return responses
}

func (a *endpointServer) isAlive(node string) bool {
	return slices.ContainsFunc(a.cluster.Roster(), func(p api.Peer) bool { return p.Name == node && p.State == api.PeerAlive })
}

// On returns a client whose requests go to the named node, or to the whole cluster if node is AllNodes. Endpoints
// without the "node" parameter reject such requests. With AllNodes, a response combines the results of the nodes that
// answered. If some nodes did not, the client passes their names to the callback `unanswered`, which may be nil.
func (c *Client) On(node string, unanswered func(nodes []string)) *Client {
	return &Client{c.path, c.http, node, unanswered}
}

// withNode adds the "node" query parameter to a request's path and query.
func (c *Client) withNode(target string) string {
	switch {
	case c.node == "":
		return target
	case strings.Contains(target, "?"):
		return target + "&node=" + url.QueryEscape(c.node)
	}
	return target + "?node=" + url.QueryEscape(c.node)
}
