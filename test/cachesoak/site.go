package main

import (
	"bytes"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// host is the name of the site in all requests.
const host = "soak.example"

// site is an origin. The body of an object is a function of its number and its edition.
type site struct {
	objects []object
	tags    func(n int) string
	slow    bool // some objects are sent slowly
	fetches atomic.Int64
}

// object is a URL of the site. A change of its content increases current. After the purge that
// follows, oldest increases: from then on, a response with an earlier edition is wrong.
type object struct {
	size            int
	current, oldest atomic.Uint32
}

func newSite(objects int, size func(n int) int, tags func(n int) string) *site {
	s := &site{objects: make([]object, objects), tags: tags}
	for n := range s.objects {
		s.objects[n].size = size(n)
	}
	return s
}

// webSize returns the size of an object: logarithmic normal distribution, median 10 KiB, mean
// 26 KiB, at most 1 MiB.
func webSize(n int) int {
	random := rand.New(rand.NewPCG(uint64(n), 1))
	return min(int(10<<10*math.Exp(1.4*random.NormFloat64())), 1<<20)
}

func pathOf(n int) string { return "/objects/" + strconv.Itoa(n) }

// body returns the content of an edition of an object.
func (s *site) body(n int, edition uint32) *rig.Pattern {
	const editionStep = 1<<20 + 40503 // keeps numbers unique, and the ends of the bodies different
	return &rig.Pattern{ID: uint64(edition)*editionStep + uint64(n), Size: s.objects[n].size}
}

// slowEvery selects the objects whose second half follows after a pause, so that kills, purges
// and evictions meet unfinished fetches.
const (
	slowEvery = 5
	slowPause = 100 * time.Millisecond
)

func (s *site) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	n, err := strconv.Atoi(strings.TrimPrefix(r.URL.Path, "/objects/"))
	if err != nil || n < 0 || n >= len(s.objects) {
		http.NotFound(w, r)
		return
	}
	s.fetches.Add(1)
	edition := s.objects[n].current.Load()
	text := make([]byte, s.objects[n].size)
	io.ReadFull(s.body(n, edition), text) // a Pattern has no errors
	h := w.Header()
	h.Set("Content-Type", "application/octet-stream")
	h.Set("Cache-Control", "max-age=86400")
	h.Set("Surrogate-Key", s.tags(n))
	h.Set("ETag", fmt.Sprintf(`"%d-%d"`, n, edition))
	h.Set("X-Edition", strconv.FormatUint(uint64(edition), 10))
	content := &halves{Reader: bytes.NewReader(text)}
	if s.slow && n%slowEvery == 0 {
		content.pause = slowPause
	}
	http.ServeContent(w, r, "", time.Time{}, content) // with ranges and conditions
}

// halves pauses before the second half of its content.
type halves struct {
	*bytes.Reader
	pause time.Duration
}

func (h *halves) Read(p []byte) (int, error) {
	half := int(h.Size() / 2)
	at := int(h.Size()) - h.Len()
	switch {
	case at < half:
		p = p[:min(len(p), half-at)]
	case at == half:
		time.Sleep(h.pause)
	}
	return h.Reader.Read(p)
}

// serve starts an origin.
func serve(h http.Handler) (*rig.Origin, error) {
	return rig.HTTPOrigin(&http.Server{Handler: h, ReadHeaderTimeout: patience})
}
