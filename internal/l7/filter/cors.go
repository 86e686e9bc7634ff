package filter

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// Allow pages from other origins to send requests (CORS), and answer preflight requests. A preflight request for
// something that is not allowed gets a 403.
type corsSettings struct {
	// Origins whose pages may read responses, such as `https://shop.example`, `https://*.shop.example` or `*`.
	Origins []string `yaml:"origins" need:"true" range:"1..1000"`
	// Request methods that pages from the allowed origins may use.
	Methods []string `yaml:"methods" default:"GET,HEAD,POST"`
	// Request headers that pages from the allowed origins may set, in addition to those that CORS always permits.
	// A page that sends JSON needs `content-type`.
	Headers []string `yaml:"headers"`
	// Response headers that pages from the allowed origins may read, in addition to those that CORS always exposes.
	Expose []string `yaml:"expose"`
	// Allow requests with cookies and other credentials.
	Credentials bool `yaml:"credentials"`
	// How long browsers may cache the response to a preflight request.
	MaxAge time.Duration `yaml:"max_age" default:"10m" range:"0s..24h"`
}

// cors allows pages of other origins to send requests (CORS, a part of the Fetch standard):
//
//	cors:
//	  origins: ["https://shop.example", "https://*.shop.example"]   # or ["*"]
//	  methods: [GET, POST, PUT]
//	  headers: [content-type, x-token]      # request headers; "*": any
//	  expose: [x-total]                     # response headers that pages can read
//	  credentials: true
//	  max_age: 10m
//
// The filter responds to preflight requests itself and replaces the CORS fields of
// backends.
func cors(n config.Node) (l7.Filter, error) {
	var c corsSettings
	if err := n.Decode(&c); err != nil {
		return l7.Filter{}, err
	}
	p := &corsPolicy{credentials: c.Credentials, methods: strings.Join(c.Methods, ", "), headers: strings.Join(c.Headers, ", "),
		expose: strings.Join(c.Expose, ", "), maxAge: strconv.Itoa(int(c.MaxAge.Seconds()))}
	for _, method := range c.Methods {
		if err := checkName(n.Key("methods"), method); err != nil && method != "*" {
			return l7.Filter{}, n.Key("methods").Errorf("%q is not a method", method)
		}
	}
	for key, names := range map[string][]string{"headers": c.Headers, "expose": c.Expose} {
		for _, name := range names {
			if err := checkName(n.Key(key), name); err != nil && name != "*" {
				return l7.Filter{}, err
			}
		}
	}
	p.methodList, p.headerList = c.Methods, c.Headers
	p.anyHeader = slices.Contains(c.Headers, "*")
	if err := p.setOrigins(n, c.Origins); err != nil {
		return l7.Filter{}, err
	}
	return stock.Stateless(l7.Filter{Name: "cors", Request: p.preflight, Response: p.editResponse}), nil
}

// corsPolicy holds the CORS settings, already formatted as header values.
type corsPolicy struct {
	any      bool
	exact    []string
	suffixes []wildcard

	credentials              bool
	anyHeader                bool
	methods, headers, expose string
	maxAge                   string

	methodList, headerList []string // the elements of methods and headers
}

// wildcard matches the origins of all subdomains of a host.
type wildcard struct{ scheme, suffix string }

func (p *corsPolicy) setOrigins(n config.Node, origins []string) error {
	for _, o := range origins {
		scheme, host, _ := strings.Cut(strings.ToLower(o), "://")
		rest, wild := strings.CutPrefix(host, "*.")
		hasHost := rest != "" && !strings.ContainsAny(rest, "*/?# ")
		switch {
		case o == "*" && p.credentials:
			return n.Key("origins").Errorf(`origins "*" with credentials would let any site act as the user; list the origins`)
		case o == "*":
			p.any = true
		case o == "null":
			p.exact = append(p.exact, o)
		case scheme == "" || !hasHost:
			return n.Key("origins").Errorf("%q is not an origin: write scheme://host or scheme://host:port", o)
		case wild:
			p.suffixes = append(p.suffixes, wildcard{scheme + "://", "." + rest})
		default:
			p.exact = append(p.exact, scheme+"://"+host)
		}
	}
	return nil
}

func (p *corsPolicy) allows(origin string) bool {
	if p.any || slices.Contains(p.exact, origin) {
		return true
	}
	for _, w := range p.suffixes {
		if rest, ok := strings.CutPrefix(origin, w.scheme); ok && len(rest) > len(w.suffix) && strings.HasSuffix(rest, w.suffix) {
			return true
		}
	}
	return false
}

// preflight responds to a preflight request, with which a browser checks whether a page may
// send another request.
func (p *corsPolicy) preflight(s *l7.Session) (*l7.Response, error) {
	r := s.Request
	origin := r.Header.Get("origin")
	if p.credentials && origin != "null" && p.allows(origin) { // any site can make its origin null
		stock.Of(s).TrustsOrigin = true
	}
	if r.Method != "OPTIONS" || origin == "" || !r.Header.Has("access-control-request-method") {
		return nil, nil
	}
	if err := p.checkPreflight(origin, r.Header); err != nil {
		return nil, &l7.Error{Status: 403, Source: l7.FromClient, Reason: lb.CORSRejected, Err: err}
	}
	res := &l7.Response{Status: 204}
	res.Header.Add("Vary", "Origin, Access-Control-Request-Method, Access-Control-Request-Headers")
	p.setOrigin(&res.Header, origin)
	res.Header.Add("Access-Control-Allow-Methods", p.methods)
	headers := p.headers
	if p.anyHeader {
		headers = r.Header.Get("access-control-request-headers")
	}
	if headers != "" {
		res.Header.Add("Access-Control-Allow-Headers", headers)
	}
	res.Header.Add("Access-Control-Max-Age", p.maxAge)
	return res, nil
}

// checkPreflight returns an error if the browser would not send its request after the response to this preflight request
// (Fetch standard, "CORS-preflight fetch"). Without the error, only the browser's console would show the cause.
func (p *corsPolicy) checkPreflight(origin string, h l7.Header) error {
	if !p.allows(origin) {
		return fmt.Errorf("cors.origins does not list %.100q", origin)
	}
	method := h.Get("access-control-request-method")
	if !slices.Contains(safelistedMethods, method) && !slices.Contains(p.methodList, method) && !slices.Contains(p.methodList, "*") {
		return fmt.Errorf("cors.methods does not list %.100q", method)
	}
	if p.anyHeader {
		return nil
	}
	for name := range strings.SplitSeq(h.Get("access-control-request-headers"), ",") {
		name = strings.TrimSpace(name)
		isName := func(listed string) bool { return strings.EqualFold(listed, name) }
		if name != "" && !slices.ContainsFunc(p.headerList, isName) && !slices.ContainsFunc(toleratedHeaders, isName) {
			return fmt.Errorf("cors.headers does not list %.100q", name)
		}
	}
	return nil
}

var (
	safelistedMethods = []string{"GET", "HEAD", "POST"}
	// Older browsers name these headers in a preflight request even if they need no permission, so the browser decides.
	toleratedHeaders = []string{"accept", "accept-language", "content-language", "origin"}
)

// editResponse sets the fields by which the browser decides whether the page can read the
// response.
func (p *corsPolicy) editResponse(s *l7.Session, r *l7.Response) error {
	for _, name := range corsFields {
		r.Header.Del(name)
	}
	if !p.any {
		addVary(&r.Header, "Origin")
	}
	origin := s.Request.Header.Get("origin")
	// A request without an Origin passes this check if all origins ("*") are allowed. That is intended: a cache may
	// later serve the response to a cross-origin request, which needs the CORS fields.
	if !p.allows(origin) {
		return nil
	}
	p.setOrigin(&r.Header, origin)
	if p.expose != "" {
		r.Header.Add("Access-Control-Expose-Headers", p.expose)
	}
	return nil
}

var corsFields = []string{"access-control-allow-origin", "access-control-allow-credentials", "access-control-expose-headers"}

func (p *corsPolicy) setOrigin(h *l7.Header, origin string) {
	if p.any {
		origin = "*"
	}
	h.Add("Access-Control-Allow-Origin", origin)
	if p.credentials {
		h.Add("Access-Control-Allow-Credentials", "true")
	}
}
