package proxy

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7"
)

// habit is what a careless filter does with the values that one of its phases gets. No habit breaks a rule of package l7.
type habit string

const (
	addsCookie   habit = "cookie"  // adds a field to each head
	keeps        habit = "keep"    // reads the values in later phases, and after the request
	appends      habit = "append"  // writes to the spare capacity of slices
	editsInPlace habit = "edit"    // fills in blanks
	replaces     habit = "replace" // puts new values in the place of the proxy's
	sharesValues habit = "share"   // gives the same variables to every client
)

// blank is where a filter fills in a request's mark, which has the same length.
const blank = "________"

// programVariables stands for a program's package variables. Their slices have spare capacity.
type programVariables struct {
	header l7.Header
	text   []byte
	page   *l7.Response
	denied *l7.Error
}

func newProgramVariables() programVariables {
	h := append(make(l7.Header, 0, 16), l7.Field{Name: "X-Name", Value: blank})
	text := append(make([]byte, 0, 64), "sorry "+blank...)
	return programVariables{
		header: h, text: text,
		page:   &l7.Response{Status: 403, Header: h, Body: text, Trailer: h},
		denied: &l7.Error{Status: 403, Reason: lb.AccessDenied, Header: h},
	}
}

func (v programVariables) String() string {
	return fmt.Sprintf("%v %q %v %+v", v.header[:cap(v.header)], v.text[:cap(v.text)], *v.page, *v.denied)
}

// carelessProgram is the state that all careless filters share.
type carelessProgram struct {
	programVariables
	mark l7.Local[string]

	mu   sync.Mutex
	kept []keptValue
}

type keptValue struct {
	mark string // the request that the value came from
	read func() string
}

func (p *carelessProgram) takeKept() []keptValue {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := p.kept
	p.kept = nil
	return all
}

// filter returns a filter that draws one of the habits for each phase, and omits some phases. After `cache`, it writes no
// marks, because other clients rightly get its responses.
func (p *carelessProgram) filter(random *rand.Rand, habits []habit, afterCache bool) l7.Filter {
	draw := func() func(*l7.Session) carelessCall {
		h := habits[random.IntN(len(habits))]
		return func(s *l7.Session) carelessCall { return p.begin(s, h, afterCache) }
	}
	sometimes := func() bool { return random.IntN(3) == 0 }
	request, pick, upstream, retry, response, fail, log := draw(), draw(), draw(), draw(), draw(), draw(), draw()
	responds, fails := sometimes(), sometimes()
	var upload l7.Local[[]byte]
	f := l7.Filter{Blocking: sometimes(), Cacheable: afterCache}
	if !afterCache && sometimes() {
		f.ReadBody = 1 << 20
	}
	f.Request = func(s *l7.Session) (*l7.Response, error) {
		c := request(s)
		if body, _ := s.Body(); len(body) > 0 && c.habit != addsCookie {
			*upload.Of(s) = c.bytes(body)
		}
		switch {
		case c.habit == sharesValues && responds && fails:
			return nil, p.denied
		case c.habit == sharesValues && responds:
			return p.page, nil
		}
		return nil, nil
	}
	f.Pick = func(s *l7.Session) (*l7.Backend, error) { pick(s); return nil, nil }
	f.Upstream = func(s *l7.Session, r *l7.Request) error {
		upstream(s).fields(&r.Header)
		if body := *upload.Of(s); body != nil {
			r.Body = body
		}
		return nil
	}
	f.Retry = func(s *l7.Session, err error) bool { retry(s).failure(err); return true }
	f.RetryStatus = func(s *l7.Session, r *l7.Response) bool { retry(s).fields(&r.Header); return true }
	f.Response = func(s *l7.Session, r *l7.Response) error { return response(s).response(s, r, responds, fails) }
	f.Fail = func(s *l7.Session, err error) *l7.Response {
		c := fail(s)
		c.failure(err)
		if c.habit == sharesValues {
			return p.page
		}
		return nil
	}
	f.Log = func(s *l7.Session, err error) { log(s).failure(err) }
	if in := draw(); !afterCache && sometimes() {
		f.RequestBody = func(s *l7.Session, piece []byte, _ bool) ([]byte, error) { return in(s).bytes(piece), nil }
	}
	if out := draw(); !sometimes() {
		f.ResponseBody = func(s *l7.Session, piece []byte, end bool) ([]byte, error) {
			c := out(s)
			if end {
				c.fields(&s.Trailer)
			}
			return c.bytes(piece), nil
		}
	}
	return f
}

// carelessCall is one call of a phase.
type carelessCall struct {
	program *carelessProgram
	habit   habit
	mark    string
}

// unmarked takes the place of a mark in filters after `cache`.
const unmarked = "(shared)"

// begin applies the habit to the session and its request, which every phase gets.
func (p *carelessProgram) begin(s *l7.Session, h habit, afterCache bool) carelessCall {
	mark := p.mark.Of(s)
	if *mark == "" {
		*mark = s.Request.Header.Get("x-mark")
	}
	c := carelessCall{p, h, *mark}
	if afterCache {
		c.mark = unmarked
	}
	switch r := s.Request; h {
	case keeps:
		c.keep(func() string { return fmt.Sprint(*mark, r.Target, r.Header, s.Request.Path(), s.Trailer, s.Client()) })
	case replaces:
		s.Request = new(*r)
	}
	c.fields(&s.Request.Header)
	return c
}

func (c carelessCall) keep(read func() string) {
	c.program.mu.Lock()
	defer c.program.mu.Unlock()
	c.program.kept = append(c.program.kept, keptValue{c.mark, read})
}

func (c carelessCall) fields(h *l7.Header) {
	cookie := l7.Field{Name: "X-Cookie", Value: c.mark}
	switch got := *h; c.habit {
	case addsCookie, appends:
		if len(got) < 30 { // a body phase runs any number of times
			*h = append(got, cookie)
		}
	case keeps:
		c.keep(func() string { return fmt.Sprint(got[:cap(got)]) })
	case editsInPlace:
		h.Set("X-Name", c.mark)
	case replaces:
		*h = slices.Clone(got)
		clear(got[:cap(got)])
	case sharesValues:
		*h = c.program.header
	}
}

// bytes never adds or removes filler, so that the receiver can tell whether a body is whole.
func (c carelessCall) bytes(p []byte) []byte {
	switch c.habit {
	case keeps:
		c.keep(func() string { return string(p[:cap(p)]) })
	case appends:
		return append(p, c.mark...)
	case editsInPlace:
		if i := bytes.Index(p, []byte(blank)); i >= 0 {
			copy(p[i:], c.mark)
		}
	case replaces:
		defer clear(p[:cap(p)])
		return bytes.Clone(p)
	case sharesValues:
		if !bytes.Contains(p, []byte(filler)) {
			return c.program.text
		}
	}
	return p
}

func (c carelessCall) response(s *l7.Session, r *l7.Response, responds, fails bool) error {
	c.fields(&r.Header)
	if r.Body != nil {
		r.Body = c.bytes(r.Body)
		c.fields(&r.Trailer)
	}
	switch {
	case c.habit == replaces:
		s.Response = new(*r)
	case c.habit == sharesValues && responds:
		*r = *c.program.page
	case c.habit == sharesValues && fails:
		return c.program.denied
	case c.habit == sharesValues:
		s.Response = c.program.page
	}
	return nil
}

func (c carelessCall) failure(err error) {
	if e, ok := errors.AsType[*l7.Error](err); ok {
		c.fields(&e.Header)
	}
}
