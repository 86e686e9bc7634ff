package filter

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"strings"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// Translate gRPC-Web requests from browsers to gRPC.
type grpcWebSettings struct{}

// grpcWeb translates gRPC-Web (gRPC's PROTOCOL-WEB.md) to gRPC and back. Browsers need it to call gRPC services,
// because they cannot read trailers. Clients may use HTTP/1 or HTTP/2, and binary messages or base64. The protocol of
// the pool must be grpc. Other requests are unchanged.
//
//	filters: [ cors: { origins: [...], headers: ["*"], expose: [grpc-status, grpc-message] }, grpc_web ]
func grpcWeb(n config.Node) (l7.Filter, error) {
	var c grpcWebSettings
	if err := n.Decode(&c); err != nil {
		return l7.Filter{}, err
	}
	g := new(webTranslator)
	return stock.Extend(l7.Filter{
		Name: "grpc_web", Request: g.request, RequestBody: g.requestBody, Upstream: g.upstream,
		Response: g.response, ResponseBody: g.responseBody,
	}, stock.Extras{Movable: func(s *l7.Session) bool { return !g.calls.Of(s).isWeb }}), nil
}

// webTranslator is the filter of one route.
type webTranslator struct{ calls l7.Local[webCall] }

// webCall is the state of one request.
type webCall struct {
	isWeb   bool
	textIn  bool   // the request's body is base64
	textOut bool   // the client expects a response in base64
	subtype string // the suffix of the Content-Type, such as "+proto"; see subtypeOf

	// Base64 digits left over from the last piece, which do not yet form a group of four.
	pendingDigits [3]byte
	pendingCount  int
}

const (
	webType     = "application/grpc-web"
	webTextType = "application/grpc-web-text"
	grpcType    = "application/grpc"
	trailerFlag = 0x80 // first byte of the frame that carries the trailers
)

// subtypeOf reports whether contentType begins with the given media type, and returns the text after that type. For
// example, subtypeOf("application/grpc+proto", "application/grpc") returns "+proto" and true.
func subtypeOf(contentType, of string) (string, bool) {
	rest, ok := strings.CutPrefix(contentType, of)
	return rest, ok && (rest == "" || rest[0] == '+' || rest[0] == ';')
}

func (g *webTranslator) request(s *l7.Session) (*l7.Response, error) {
	c, h := g.calls.Of(s), s.Request.Header
	contentType := h.Get("content-type")
	c.subtype, c.textIn = subtypeOf(contentType, webTextType)
	if c.textIn {
		c.isWeb = true
	} else {
		c.subtype, c.isWeb = subtypeOf(contentType, webType)
	}
	c.isWeb = c.isWeb && s.Request.Method == "POST"
	c.textOut = c.textIn
	if accept := h.Get("accept"); strings.Contains(accept, webType) {
		c.textOut = strings.Contains(accept, webTextType)
	}
	if !c.isWeb || !c.textIn {
		s.SkipBody() // only base64 needs decoding; binary gRPC-Web has the same framing as gRPC
	}
	return nil, nil
}

func (g *webTranslator) upstream(s *l7.Session, r *l7.Request) error {
	if c := g.calls.Of(s); c.isWeb {
		r.Header.Set("content-type", grpcType+c.subtype)
		for _, name := range []string{"accept", "x-grpc-web"} {
			r.Header.Del(name)
		}
	}
	return nil
}

var errBase64 = errors.New("the body is not base64")

// requestBody decodes base64. A body may consist of several base64 strings in a row, each with its own padding.
func (g *webTranslator) requestBody(s *l7.Session, p []byte, end bool) ([]byte, error) {
	c := g.calls.Of(s)
	p = append(c.pendingDigits[:c.pendingCount:c.pendingCount], p...)
	whole := len(p) / 4 * 4
	c.pendingCount = copy(c.pendingDigits[:], p[whole:])
	if end && c.pendingCount > 0 {
		return nil, base64Error(errBase64)
	}
	out := make([]byte, 0, whole/4*3)
	for p = p[:whole]; len(p) > 0; {
		n := len(p)
		if pad := bytes.IndexByte(p, '='); pad >= 0 {
			n = pad/4*4 + 4 // the next base64 string begins after the padding
		}
		var err error
		if out, err = base64.StdEncoding.AppendDecode(out, p[:n]); err != nil {
			return nil, base64Error(err)
		}
		p = p[n:]
	}
	return out, nil
}

func base64Error(err error) error {
	return &l7.Error{Status: 400, Source: l7.FromClient, Reason: lb.BadRequest, Err: err}
}

func (g *webTranslator) response(s *l7.Session, r *l7.Response) error {
	c := g.calls.Of(s)
	subtype, ok := subtypeOf(r.Header.Get("content-type"), grpcType)
	if !c.isWeb || !ok {
		s.SkipBody()
		return nil
	}
	r.Header.Set("content-type", c.responseType()+subtype)
	return nil
}

func (c *webCall) responseType() string {
	if c.textOut {
		return webTextType
	}
	return webType
}

// responseBody appends the trailers to the messages, and encodes the body in base64 for clients that expect it. Each
// piece is encoded and padded separately, so that streams are not delayed.
func (g *webTranslator) responseBody(s *l7.Session, p []byte, end bool) ([]byte, error) {
	c := g.calls.Of(s)
	if end && len(s.Trailer) > 0 {
		p = appendTrailers(append([]byte(nil), p...), s.Trailer)
		s.Trailer = nil
	}
	if c.textOut {
		p = base64.StdEncoding.AppendEncode(nil, p)
	}
	return p, nil
}

func appendTrailers(b []byte, trailer l7.Header) []byte {
	at := len(b)
	b = append(b, trailerFlag, 0, 0, 0, 0)
	for _, f := range trailer {
		b = append(append(append(append(b, strings.ToLower(f.Name)...), ": "...), f.Value...), "\r\n"...)
	}
	binary.BigEndian.PutUint32(b[at+1:], uint32(len(b)-at-5))
	return b
}
