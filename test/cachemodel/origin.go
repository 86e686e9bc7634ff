package main

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"net/http"
	"path"
	"strconv"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

const backends = 3

// serve starts the backends of the site.
func (s *site) serve() (addresses []string, closeAll func(), err error) {
	var started []*rig.Origin
	closeAll = func() {
		for _, o := range started {
			o.Close()
		}
	}
	for i := range backends {
		o, err := rig.HTTPOrigin(&http.Server{Handler: backend{s, i}})
		if err != nil {
			closeAll()
			return nil, nil, err
		}
		started, addresses = append(started, o), append(addresses, o.Addr)
	}
	return addresses, closeAll, nil
}

type fault string

const (
	unavailable fault = "503"
	closeEarly  fault = "close before the head"
	closeLate   fault = "close in the body"
)

// A behaviour determines the timing and the fault of one response.
type behaviour struct {
	delay   time.Duration // before the head
	pause   time.Duration // in the body
	fault   fault
	arrived chan struct{} // if not nil, closed when the request arrives
}

func (b behaviour) String() string {
	if b == (behaviour{}) {
		return ""
	}
	return fmt.Sprintf("(delay %v, pause %v, fault %q)", b.delay, b.pause, b.fault)
}

func (r *resource) nextBehaviour() (b behaviour) {
	if scripted := r.scripted.Swap(nil); scripted != nil {
		return *scripted
	}
	if rand.IntN(16) == 0 {
		b.delay = rand.N(30 * time.Millisecond)
	}
	if rand.IntN(16) == 0 {
		b.pause = rand.N(30 * time.Millisecond)
	}
	if r.faulty && rand.IntN(12) == 0 {
		b.fault = []fault{unavailable, closeEarly, closeLate, closeLate}[rand.IntN(4)]
	}
	return b
}

type backend struct {
	*site
	number int
}

func (b backend) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	id, err := strconv.Atoi(path.Base(req.URL.Path))
	if err != nil || id < 0 || id >= len(b.all) || req.Host != b.all[id].host || req.Header.Get(tooEarly) != "" {
		http.NotFound(w, req)
		return
	}
	r, h := b.all[id], req.Header
	v := visit{backend: b.number, method: req.Method, cookie: h.Get("Cookie"), ranges: h.Get("Range"),
		condition: h.Get("If-None-Match") + h.Get("If-Modified-Since") + h.Get("If-Range")}
	if req.Method == http.MethodPost {
		v.status, v.stamp = http.StatusNoContent, r.stampFor(r.version.Add(1), 0, 0)
		r.record(v)
		w.Header().Set("X-Stamp", v.stamp.String())
		w.WriteHeader(v.status)
		return
	}
	language, _ := strconv.Atoi(strings.TrimPrefix(h.Get("Accept-Language"), "x-"))
	v.stamp, v.behaviour = r.stampFor(r.version.Load(), userOf(req), language), r.nextBehaviour()
	if r.dynamic {
		v.stamp.nonce = r.responses.Add(1) % nonces
	}
	r.describe(w.Header(), v)
	var from, to int
	v.status, from, to = r.evaluate(w.Header(), h, v.stamp)
	r.record(v)
	if v.behaviour.fault != "" {
		r.faults.begin()
		defer r.faults.end()
	}
	respond(w, v, from, to)
}

// tooEarly is a request field that makes the backend respond with 404, as if the resource did not exist yet.
const tooEarly = "X-Too-Early"

// userFields are headers by which applications tell their users apart, and whose names do not betray it.
var userFields = []string{"X-Tenant-Id", "X-Scope-OrgID", "Accept-Profile"}

// userOf returns the user from one of userFields, or from a cookie of any name whose value is "USER.SERIAL". It returns 0
// for a stranger.
func userOf(req *http.Request) int {
	for _, name := range userFields {
		if user, err := strconv.Atoi(req.Header.Get(name)); err == nil {
			return user
		}
	}
	for _, c := range req.Cookies() {
		if number, _, found := strings.Cut(c.Value, "."); found {
			user, _ := strconv.Atoi(number)
			return user
		}
	}
	return 0
}

// describe sets the fields that a 304 has too.
func (r *resource) describe(h http.Header, v visit) {
	personal := r.policy == private || r.policy == mixed && v.stamp.user != 0
	switch {
	case personal:
		h.Set("Cache-Control", "private")
	case r.policy == mixed:
		h.Set("Cache-Control", "no-cache")
	case r.policy == brief:
		h.Set("Cache-Control", "public, max-age=1")
	case r.policy == download:
		h.Set("Cache-Control", "public, max-age=0")
	case r.policy != unstated:
		h.Set("Cache-Control", "public, max-age=3600")
	}
	if personal || r.policy == publicCookie {
		h.Set("Set-Cookie", cmp.Or(v.cookie, strangersCookie))
	}
	if etag := r.etag(v.stamp, v.backend); etag != "" {
		h.Set("Etag", etag)
	}
	if r.validator == lastModified {
		h.Set("Last-Modified", modified(v.stamp.version))
	}
	if r.vary {
		h.Set("Vary", "Accept-Language")
	}
	h.Set("Surrogate-Key", r.tag())
}

const strangersCookie = "sid=0"

func (r *resource) tag() string { return "r" + strconv.Itoa(r.id) }

// evaluate applies the conditions and the range of a request (RFC 9110, section 13.2.2), and sets the fields
// of the body. It returns the status and the part of the body to send.
func (r *resource) evaluate(h, request http.Header, s stamp) (status, from, to int) {
	if notModified(request, h) {
		return http.StatusNotModified, 0, 0
	}
	length := r.length(s.version)
	status, to = http.StatusOK, length
	if !r.chunked && rangeApplies(request, h) {
		from, to = resolve(request.Get("Range"), length)
		if from >= to {
			clear(h)
			h.Set("Content-Range", fmt.Sprintf("bytes */%d", length))
			return http.StatusRequestedRangeNotSatisfiable, 0, 0
		}
		status = http.StatusPartialContent
		h.Set("Content-Range", contentRange(from, to, length))
	}
	if !r.chunked {
		h.Set("Accept-Ranges", "bytes")
		h.Set("Content-Length", strconv.Itoa(to-from))
	}
	h.Set("Content-Type", "text/plain")
	h.Set("X-Stamp", s.String())
	return status, from, to
}

// notModified reports whether the conditions of a request demand a 304 instead of this response.
func notModified(request, response http.Header) bool {
	if tags := request.Get("If-None-Match"); tags != "" {
		etag := strings.TrimPrefix(response.Get("Etag"), "W/")
		return etag != "" && strings.Contains(tags, etag)
	}
	since := request.Get("If-Modified-Since")
	return since != "" && since == response.Get("Last-Modified")
}

// rangeApplies reports whether a request has a range, and this response satisfies its If-Range.
func rangeApplies(request, response http.Header) bool {
	condition := request.Get("If-Range")
	return request.Get("Range") != "" && !strings.HasPrefix(condition, "W/") &&
		(condition == "" || condition == response.Get("Etag") || condition == response.Get("Last-Modified"))
}

// resolve returns the offsets of a single range; to is exclusive. The range is unsatisfiable if from >= to.
func resolve(ranges string, length int) (from, to int) {
	first, last, _ := strings.Cut(strings.TrimPrefix(ranges, "bytes="), "-")
	from, _ = strconv.Atoi(first)
	to, _ = strconv.Atoi(last)
	switch {
	case first == "":
		return max(0, length-to), length
	case last == "":
		return from, length
	}
	return from, min(to+1, length)
}

func contentRange(from, to, length int) string {
	return fmt.Sprintf("bytes %d-%d/%d", from, to-1, length)
}

// respond sends a body in two pieces of random sizes, so that a compressor's output differs each time.
func respond(w http.ResponseWriter, v visit, from, to int) {
	b := v.behaviour
	if b.arrived != nil {
		close(b.arrived)
	}
	time.Sleep(b.delay)
	switch b.fault {
	case closeEarly:
		panic(http.ErrAbortHandler)
	case unavailable:
		clear(w.Header())
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	w.WriteHeader(v.status)
	if from == to || v.method == http.MethodHead { // a close after the whole response would fail the next request on the connection
		return
	}
	write := func(end int) {
		for from < end {
			piece := v.stamp.bytesAt(from, end-from)
			w.Write(piece) // lbd may cancel its request
			from += len(piece)
		}
	}
	write(from + rand.IntN(to-from))
	if b != (behaviour{}) || w.Header().Get("Content-Length") == "" {
		w.(http.Flusher).Flush()
	}
	time.Sleep(b.pause)
	if b.fault == closeLate {
		panic(http.ErrAbortHandler)
	}
	write(to)
}
