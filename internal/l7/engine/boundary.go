package engine

import (
	"bytes"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// boundary holds all that a program's filters see of one request. The engine reuses its memory for other clients, and
// a program may keep, edit or share whatever it gets. So the two have no writable memory in common: copyIn fills the
// boundary before a phase, and copyBack takes the edits afterwards.
//
// A boundary is never reused, and has no pointer to the Exchange. A value that a program keeps for too long therefore
// shows only its own request, and the request can end while a phase is still running.
type boundary struct {
	session l7.Session
	methods sessionMethods

	lastFilter        int // the index of the filter that got the heads below
	request, upstream headCopy[l7.Request]
	response          headCopy[l7.Response]
	responseBody      []byte // the copy of Response.Body
	pieces            []pieceBuffer
	heldBytes         int // total size of the copies for Session.Body, which the filters may have kept
}

// headCopy is the head that the last phase got. If the next phase is of the same filter, it gets the same head, unless
// the engine has changed the original, or the program has put an array of its own into it.
type headCopy[T any] struct {
	head   *T
	fields *l7.Field // the array that the boundary has allocated for the header
	bytes  int
}

// programBoundary returns the boundary that the program's filters share for this request.
func (x *Exchange) programBoundary() *boundary {
	if x.boundary == nil {
		x.boundary = x.newBoundary()
	}
	return x.boundary
}

func (x *Exchange) newBoundary() *boundary {
	b := &boundary{methods: sessionMethods{tls: x.Session.TLS()}}
	stock.AttachCopy(&b.session, &b.methods, x.View.trusted)
	return b
}

// copyIn makes b.session a copy of s, and returns a call like c whose arguments are copies too.
func (b *boundary) copyIn(s *l7.Session, facts sessionFacts, c *phaseCall) phaseCall {
	own := phaseCall{phase: c.phase, end: c.end, failure: stock.CopyError(c.failure)}
	b.methods.begin(facts)
	if c.index != b.lastFilter { // that filter may have kept its copies for other clients, so this one must not edit them
		b.lastFilter, b.request.head, b.upstream.head, b.response.head = c.index, nil, nil, nil
	}
	if c.phase == phaseResponse {
		b.response.head, b.responseBody = nil, slices.Clip(bytes.Clone(c.response.Body))
	}
	update(&b.session.Request, copyRequest(&b.request, s.Request))
	update(&b.session.Response, b.copyResponse(s.Response))
	update(&b.session.Route, s.Route)
	update(&b.session.Pool, s.Pool)
	update(&b.session.Backend, s.Backend)
	update(&b.session.Attempt, s.Attempt)
	update(&b.session.Start, s.Start)
	if b.session.Trailer != nil || len(s.Trailer) > 0 {
		b.session.Trailer, _ = copyFields(s.Trailer)
	}
	switch c.phase {
	case phaseUpstream:
		own.request = copyRequest(&b.upstream, c.request)
	case phaseRetryStatus:
		own.response = b.copyResponse(c.response)
	case phaseResponse:
		own.response = b.session.Response
		own.response.Body = b.responseBody
		copy(c.response.Header, own.response.Header) // describeReplaced recognises these strings by their addresses
	case phaseRequestBody, phaseResponseBody:
		own.piece = b.copyPiece(c)
	}
	return own
}

// pieceBuffer is reused for all pieces that one phase of one filter gets. Filters do not share a buffer, because one may
// keep the last piece for other clients, and the next one may write this client's name into it.
type pieceBuffer struct {
	phase  phase
	filter int
	data   []byte
}

func (b *boundary) copyPiece(c *phaseCall) []byte {
	i := slices.IndexFunc(b.pieces, func(p pieceBuffer) bool { return p.phase == c.phase && p.filter == c.index })
	if i < 0 {
		i, b.pieces = len(b.pieces), append(b.pieces, pieceBuffer{phase: c.phase, filter: c.index})
	}
	p := &b.pieces[i]
	p.data = append(p.data[:0], c.piece...)
	return p.data
}

// update writes only a value that has changed, so that it does not race with a program's goroutine that reads the others.
func update[T comparable](place *T, value T) {
	if *place != value {
		*place = value
	}
}

func copyRequest(last *headCopy[l7.Request], r *l7.Request) *l7.Request {
	if own := last.head; own != nil && arrayOf(own.Header) == last.fields && isSameRequest(own, r) {
		return own
	}
	own := new(*r)
	own.Header, last.bytes = copyFields(r.Header, &own.Method, &own.Host, &own.Target, &own.Upgrade)
	own.Body = bytes.Clone(r.Body)
	last.head, last.fields, last.bytes = own, arrayOf(own.Header), last.bytes+len(own.Body)
	return own
}

// isSameRequest reports whether a and b are equal, and have no Body.
func isSameRequest(a, b *l7.Request) bool {
	return a.Method == b.Method && a.Scheme == b.Scheme && a.Host == b.Host && a.Target == b.Target && a.Version == b.Version &&
		a.Length == b.Length && a.Body == nil && b.Body == nil && a.Upgrade == b.Upgrade && slices.Equal(a.Header, b.Header) &&
		a.Client == b.Client && a.Local == b.Local && a.Listener == b.Listener && a.ServerName == b.ServerName &&
		a.Certificate == b.Certificate && a.HasCertificate == b.HasCertificate && a.TLSVersion == b.TLSVersion &&
		slices.Equal(a.Chain, b.Chain)
}

// copyResponse leaves out the body, which may be large, and which only a Response phase gets.
func (b *boundary) copyResponse(r *l7.Response) *l7.Response {
	if r == nil {
		return nil
	}
	last := &b.response
	if own := last.head; own != nil && arrayOf(own.Header) == last.fields && own.Body == nil && isSameHead(own, r) {
		return own
	}
	own := new(*r)
	own.Header, last.bytes = copyFields(r.Header, &own.Upgrade)
	own.Trailer, _ = copyFields(r.Trailer)
	own.Body = nil
	last.head, last.fields = own, arrayOf(own.Header)
	return own
}

// isSameHead reports whether a and b are equal apart from their bodies, and have no Trailer.
func isSameHead(a, b *l7.Response) bool {
	return a.Status == b.Status && a.Version == b.Version && a.Length == b.Length && a.Upgrade == b.Upgrade &&
		a.Trailer == nil && b.Trailer == nil && slices.Equal(a.Header, b.Header)
}

func arrayOf[T any](s []T) *T {
	if cap(s) == 0 {
		return nil
	}
	return &s[:1][0]
}

const (
	// maxBlock bounds the memory that one short string keeps alive, in bytes. Strings are copied into shared blocks.
	// Without this bound, a short string that a filter keeps as a map key could pin a whole 64 KiB head.
	maxBlock    = 1 << 10
	spareFields = 2  // a filter can add this many fields without another allocation
	fieldBytes  = 32 // the size of an l7.Field
)

// copyFields returns a deep copy of h, and replaces the other strings by copies. size is the memory of all these, in bytes.
func copyFields(h l7.Header, others ...*string) (own l7.Header, size int) {
	for _, text := range others {
		size += len(*text)
	}
	for i := range h {
		size += len(h[i].Name) + len(h[i].Value)
	}
	var block strings.Builder
	left := size
	clone := func(text string) string {
		if len(text) > block.Cap()-block.Len() {
			block.Reset()
			block.Grow(max(len(text), min(left, maxBlock)))
		}
		left -= len(text)
		block.WriteString(text)
		return block.String()[block.Len()-len(text):]
	}
	for _, text := range others {
		*text = clone(*text)
	}
	if len(h) > 0 {
		own = make(l7.Header, len(h), len(h)+spareFields)
	}
	for i, f := range h {
		own[i] = l7.Field{Name: clone(f.Name), Value: clone(f.Value)}
	}
	return own, size + cap(own)*fieldBytes
}

// memory returns the bytes that the copies occupy. b may be nil, and a phase may be running.
func (b *boundary) memory() int {
	if b == nil {
		return 0
	}
	n := b.request.bytes + b.upstream.bytes + b.response.bytes + len(b.responseBody) + b.heldBytes
	for _, p := range b.pieces {
		n += cap(p.data)
	}
	return n
}
