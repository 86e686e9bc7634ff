package engine

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unsafe"

	"golang.org/x/net/http/httpguts"

	"github.com/cirque-lb/lb/internal/l7/h2"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// Authors bring habits from httputil.ReverseProxy and Pingora. Each such edit either works or fails with a message.

var (
	errNilHead        = errors.New("it has set Session.Request or Session.Response to nil")
	errSetsResult     = errors.New("it has set Session.Response or Session.Backend; return the response, or select the backend in Pick")
	errScheme         = errors.New("changing Request.Scheme has no effect; set Backend.ServerName or the pool's tls")
	errListener       = errors.New("it has changed Request.Listener; select a pool with Session.Pool instead")
	errHeadMethod     = errors.New("it has changed the client's method to or from HEAD, so the client would misread the response")
	errMethod         = errors.New("it has set Request.Method to CONNECT, or to something that is not a token")
	errHost           = errors.New("it has set an invalid Request.Host; use an ASCII name or an address, with an optional port")
	errRequestBody    = errors.New("only an Upstream phase can set Request.Body")
	errResponseLength = errors.New("changing Response.Length does not change the body; set Response.Body, or add a ResponseBody phase")
)

// copyBack checks the edits and results of the call own, which has run in b, and copies them to the exchange and to c.
// It writes nothing to the boundary, whose pointers may now lead to a program's package variables. Strings and bodies
// need no copy, because neither the engine nor a stock filter changes them in place.
func (x *Exchange) copyBack(b *boundary, f *Filter, own, c *phaseCall) {
	x.applySettings(b.methods.end(), c)
	c.piece, c.agrees, c.backend = slices.Clip(own.piece), own.agrees, own.backend
	rejected := cmp.Or(x.takeSession(&b.session, f, c.phase), c.takeArguments(own), c.takeAnswer(own.answer))
	c.err = takeError(own.err)
	if c.err == nil {
		c.err = rejected
	}
	if rejected != nil && c.phase == phaseFail { // this phase has no other way to report it
		c.failure = x.chain.filterError(c.index, rejected)
	}
}

func (x *Exchange) takeSession(own *l7.Session, f *Filter, p phase) error {
	s := &x.Session
	switch {
	case own.Request == nil, own.Response == nil && s.Response != nil:
		return errNilHead
	case own.Request.Body != nil && s.Request.Body == nil:
		return errRequestBody
	case own.Request.Listener != "" && own.Request.Listener != s.Request.Listener:
		return errListener
	case (own.Request.Method == "HEAD") != (s.Request.Method == "HEAD"):
		return errHeadMethod
	}
	if p < phaseResponse {
		if err := checkRequest(own.Request, s.Request); err != nil {
			return err
		}
	}
	takeRequest(s.Request, own.Request)
	s.Pool, s.Trailer = own.Pool, takeFields(nil, own.Trailer)
	switch {
	case p == phaseRequest && (own.Response != nil || own.Backend != nil):
		return errSetsResult
	case p == phaseResponse:
		return takeEditedResponse(s.Response, *own.Response, f.ResponseBody != nil)
	case s.Response != nil:
		return takeHead(s.Response, *own.Response)
	}
	return nil
}

func (c *phaseCall) takeArguments(own *phaseCall) error {
	switch {
	case c.phase == phaseUpstream:
		if own.request.Scheme != c.request.Scheme {
			return errScheme
		}
		if err := checkRequest(own.request, c.request); err != nil {
			return err
		}
		takeRequest(c.request, own.request)
	case c.phase == phaseRetryStatus:
		return takeResponse(c.response, *own.response)
	case c.failure != nil:
		if err := checkStatus(own.failure.Status, c.failure.Status); err != nil {
			return err
		}
		c.failure = takeFailure(own.failure) // other requests may share the original
		c.failure.Err = UsableError(c.failure.Err)
	}
	return nil
}

func (c *phaseCall) takeAnswer(own *l7.Response) error {
	if own == nil {
		return nil
	}
	res := new(l7.Response)
	if err := takeResponse(res, *own); err != nil {
		return err
	}
	c.answer = res
	return nil
}

func takeError(own error) error {
	e, ok := errors.AsType[*l7.Error](own)
	if !ok {
		return own
	}
	if err := checkStatus(e.Status, 0); err != nil {
		return err
	}
	return takeFailure(e)
}

func takeFailure(own *l7.Error) *l7.Error {
	e := stock.CopyError(own)
	e.Header = takeFields(e.Header[:0], own.Header)
	return e
}

// checkRequest rejects an edit that would corrupt a backend connection, which other clients use too. The check in
// sendRequest is not enough, because a cache or a mirror sends the request on an exchange without this filter.
func checkRequest(own, before *l7.Request) error {
	if own.Target != before.Target && !httpmsg.ValidRequestLine(own) {
		return httpmsg.ErrRequestLine
	}
	if own.Method != before.Method && (own.Method == "CONNECT" || !httpguts.ValidHeaderFieldName(own.Method)) {
		return errMethod
	}
	if host := cmp.Or(own.Header.Get("host"), own.Host); host != before.Host && !httpguts.ValidHostHeader(host) {
		return errHost
	}
	return nil
}

// takeRequest keeps the facts about the connection that a filter has left out of a new Request. The engine needs them to
// find the listener's settings, and to charge the client.
func takeRequest(to, own *l7.Request) {
	h := takeFields(to.Header, own.Header)
	listener, client, version := to.Listener, cmp.Or(own.Client, to.Client), cmp.Or(own.Version, to.Version)
	*to = *own
	to.Listener, to.Client, to.Version = listener, client, version
	to.Header, to.Body = h, slices.Clip(own.Body)
	if host, isSet := h.Lookup("host"); isSet { // make Header.Set("Host", ...) work, although the host is not a field
		to.Host = host
		to.Header.Del("host")
	}
}

func takeResponse(to *l7.Response, own l7.Response) error {
	own.Status = cmp.Or(own.Status, 200)
	if err := checkStatus(own.Status, to.Status); err != nil {
		return err
	}
	own.Header, own.Trailer, own.Body = takeFields(to.Header, own.Header), takeFields(nil, own.Trailer), slices.Clip(own.Body)
	*to = own
	return nil
}

// takeHead is takeResponse for a phase that has not got the body.
func takeHead(to *l7.Response, own l7.Response) error {
	own.Body = to.Body
	return takeResponse(to, own)
}

// takeEditedResponse is takeResponse for a Response phase, which can replace the body.
func takeEditedResponse(to *l7.Response, own l7.Response, hasBodyPhase bool) error {
	if (own.Status != to.Status || own.Body != nil) && (own.Status == 204 || own.Status == 304) {
		own.Body = []byte{}
	}
	if own.Body != nil && to.Body == nil {
		describeReplaced(&own, to.Header)
	}
	if own.Body == nil && !hasBodyPhase && own.Length != to.Length && own.Length >= 0 {
		return errResponseLength
	}
	return takeResponse(to, own)
}

// checkStatus accepts the status of a final response (RFC 9110, section 15), and any status that the phase has not changed.
func checkStatus(status, before int) error {
	if status != before && (status < 200 || status > 599) {
		return fmt.Errorf("it has set Status to %d; use a status from 200 to 599", status)
	}
	return nil
}

// takeFields overwrites the engine's fields, which may be nil, with a filter's. It cleans those that differ, because they
// may hold a client's decoded input, and only the encoder for HTTP/1 checks them.
func takeFields(old, own l7.Header) l7.Header {
	h := slices.Grow(old[:0], len(own))
	for i, f := range own {
		ok := i < len(old) && f == old[i]
		if !ok {
			f, ok = h2.CleanField(f)
		}
		if ok {
			h = append(h, f)
		}
	}
	return h
}

// describeReplaced removes those of the old fields that describe the body which a filter has replaced. It compares the
// addresses of values, because the filter may have set the same value again, such as gzip.
func describeReplaced(res *l7.Response, old l7.Header) {
	res.Length = -1
	res.Header = slices.DeleteFunc(slices.Clone(res.Header), func(f l7.Field) bool {
		isSame := func(o l7.Field) bool { return o == f && unsafe.StringData(o.Value) == unsafe.StringData(f.Value) }
		return describesBody(f, res.Status) && slices.ContainsFunc(old, isSame)
	})
	if res.Status == 206 && !res.Header.Has("content-range") && !isMultipart(res.Header.Get("content-type")) {
		res.Status = 200
	}
}

func describesBody(f l7.Field, status int) bool {
	switch strings.ToLower(f.Name) {
	case "accept-ranges", "content-encoding", "content-range":
		return true
	case "etag", "last-modified":
		return status != 304 // there they describe the client's copy (RFC 9110, section 15.4.5)
	case "content-type":
		return isMultipart(f.Value)
	}
	return len(httpfield.WithoutDigests(l7.Header{f})) == 0
}

func isMultipart(contentType string) bool {
	return strings.HasPrefix(contentType, "multipart/byteranges")
}
