package stock

import (
	"cmp"
	"slices"
	"strings"
	"unsafe"

	"github.com/cirque-lb/lb/l7"
)

// WithOwnStrings wraps a filter so that it shares no memory with the proxy beyond a phase.
//
// The filter may keep any string that it sees. Normally, the strings in a request or response point into buffers that
// will be reused. The wrapper copies these strings before each phase, and skips those that it has already copied.
//
// The filter may also keep any Header that it supplies. The proxy changes headers in place, and reuses their arrays for
// other clients. So the wrapper copies such a Header after the phase.
func WithOwnStrings(f l7.Filter) l7.Filter {
	out := f
	if f.Inline != nil {
		out.Inline = func(s *l7.Session) bool {
			defer lend(s, nil, nil).reclaim()
			return f.Inline(s)
		}
	}
	if f.Request != nil {
		out.Request = func(s *l7.Session) (*l7.Response, error) {
			defer lend(s, nil, nil).reclaim()
			res, err := f.Request(s)
			return Unshared(res), err
		}
	}
	if f.RequestBody != nil {
		out.RequestBody = func(s *l7.Session, p []byte, end bool) ([]byte, error) {
			defer lend(s, nil, nil).reclaim()
			return f.RequestBody(s, p, end)
		}
	}
	if f.Pick != nil {
		out.Pick = func(s *l7.Session) (*l7.Backend, error) {
			defer lend(s, nil, nil).reclaim()
			return f.Pick(s)
		}
	}
	if f.Upstream != nil {
		out.Upstream = func(s *l7.Session, r *l7.Request) error {
			defer lend(s, r, nil).reclaim()
			return f.Upstream(s, r)
		}
	}
	if f.Retry != nil {
		out.Retry = func(s *l7.Session, err error) bool {
			defer lend(s, nil, nil).reclaim()
			return f.Retry(s, err)
		}
	}
	if f.RetryStatus != nil {
		out.RetryStatus = func(s *l7.Session, r *l7.Response) bool {
			defer lend(s, nil, r).reclaim()
			return f.RetryStatus(s, r)
		}
	}
	if f.Response != nil {
		out.Response = func(s *l7.Session, r *l7.Response) error {
			defer lend(s, nil, r).reclaim()
			return f.Response(s, r)
		}
	}
	if f.ResponseBody != nil {
		out.ResponseBody = func(s *l7.Session, p []byte, end bool) ([]byte, error) {
			defer lend(s, nil, nil).reclaim()
			return f.ResponseBody(s, p, end)
		}
	}
	if f.Fail != nil {
		out.Fail = func(s *l7.Session, err error) *l7.Response {
			defer lend(s, nil, nil).reclaim()
			return Unshared(f.Fail(s, err))
		}
	}
	if f.Log != nil {
		out.Log = func(s *l7.Session, err error) {
			defer lend(s, nil, nil).reclaim()
			f.Log(s, err)
		}
	}
	return out
}

// loan lists the headers that a phase can replace, each with the array that it had before the phase.
type loan [4]struct {
	header *l7.Header // may be nil
	array  *l7.Field
}

// lend prepares a session for a phase, along with req and res, which may be nil.
func lend(s *l7.Session, req *l7.Request, res *l7.Response) (l loan) {
	keep(s, req, res)
	l[0].header, l[1].header = &s.Request.Header, &s.Trailer
	if req != nil {
		l[2].header = &req.Header
	}
	if res := cmp.Or(res, s.Response); res != nil {
		l[3].header = &res.Header
	}
	for i := range l {
		if h := l[i].header; h != nil {
			l[i].array = unsafe.SliceData(*h)
		}
	}
	return l
}

// reclaim copies each header that the phase has replaced.
func (l loan) reclaim() {
	for _, lent := range l {
		if h := lent.header; h != nil && unsafe.SliceData(*h) != lent.array {
			*h = slices.Clone(*h)
		}
	}
}

// Unshared returns a copy of res that has its own Header and Trailer, or nil if res is nil. Strings and Body are not
// copied. A filter's response needs this before other filters add fields for one client, because the filter may keep
// the original in a global variable, and return it to every client.
func Unshared(res *l7.Response) *l7.Response {
	if res == nil {
		return nil
	}
	own := *res
	own.Header, own.Trailer = slices.Clone(res.Header), slices.Clone(res.Trailer)
	return &own
}

// maxBlock bounds the memory that one short string keeps alive, in bytes. Strings are copied into shared blocks.
// Without this bound, a short string that a filter keeps as a map key could pin a whole 64 KiB head.
const maxBlock = 1 << 10

// keep copies the strings in a session, and in req and res, which may be nil. A typical head needs one allocation.
func keep(s *l7.Session, req *l7.Request, res *l7.Response) {
	c := copier{session: Of(s)}
	c.request(s.Request)
	c.request(req)
	c.response(s.Response)
	if res != s.Response {
		c.response(res)
	}
	c.fields(s.Trailer)
	c.flush()
}

// copier collects strings until they fill a block.
type copier struct {
	session *Session
	pending [48]*string
	count   int // number of pending strings
	size    int // their total length in bytes
}

func (c *copier) request(r *l7.Request) {
	if r == nil {
		return
	}
	c.add(&r.Method)
	c.add(&r.Host)
	c.add(&r.Target)
	c.add(&r.Upgrade)
	c.fields(r.Header)
}

func (c *copier) response(r *l7.Response) {
	if r == nil {
		return
	}
	c.add(&r.Upgrade)
	c.fields(r.Header)
	c.fields(r.Trailer)
}

func (c *copier) fields(h l7.Header) {
	for i := range h {
		c.add(&h[i].Name)
		c.add(&h[i].Value)
	}
}

func (c *copier) add(text *string) {
	if *text == "" || c.session.hasCopied(*text) {
		return
	}
	if c.count == len(c.pending) || c.size+len(*text) > maxBlock {
		c.flush()
	}
	c.pending[c.count] = text
	c.count++
	c.size += len(*text)
}

func (c *copier) flush() {
	if c.count == 0 {
		return
	}
	var block strings.Builder
	block.Grow(c.size)
	for _, text := range c.pending[:c.count] {
		from := block.Len()
		block.WriteString(*text)
		*text = block.String()[from:]
	}
	if len(c.session.copies) < maxKnownBlocks {
		c.session.copies = append(c.session.copies, block.String())
	}
	c.count, c.size = 0, 0
}

// maxKnownBlocks limits how many blocks of copied strings a session remembers. Beyond the limit, the session cannot
// tell that a string is already a copy, so each phase copies it again.
const maxKnownBlocks = 128

// hasCopied reports whether a string lies in one of the session's blocks.
func (s *Session) hasCopied(text string) bool {
	at := uintptr(unsafe.Pointer(unsafe.StringData(text)))
	for _, block := range s.copies {
		if at-uintptr(unsafe.Pointer(unsafe.StringData(block))) < uintptr(len(block)) {
			return true
		}
	}
	return false
}
