// Package folder serves files from a route's folder, so that a site needs no second server for its style sheets and
// images. A request passes through these files:
//
//	names.go      lists the names under which the file may exist; scripts.go and static.go leave some to the pool
//	download.go   finds a busy file in memory (memory.go), or asks the disk; then checks the guards of its name
//	disk.go       runs the calls that may wait for a disk on goroutines, with separate bounds for each folder
//	misses.go     saves that trip if the kernel's cache of names shows that the file is missing
//	lookup.go     opens the file on a goroutine, and hashes or compresses it once; root.go keeps links inside the folder
//	copies.go     opens the compressed copies beside the file, and skips those that browsers cannot decode
//	head.go       evaluates conditions and ranges, by the rules of package httpcache; versions.go recognises hashes in URLs
//	body.go       sends the bytes, and fails if source.go finds that they have changed; snapshot.go lets it use sendfile
//
// The daemon's package folders decides what a worker may read.
package folder

import (
	"iter"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"weak"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/freelist"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/urlpath"
	"github.com/cirque-lb/lb/internal/secretpath"
	"github.com/cirque-lb/lb/l7"
)

// Service holds what the folders of a worker share. Its methods may be called concurrently.
type Service struct {
	engine      *engine.Engine
	threads     []*thread
	memory      memory
	copies      checkedCopies
	descriptors int64             // the process's limit of open files
	open        fairshare.Counter // downloads that hold a descriptor
	extraCalls  chan struct{}     // see maxExtraCalls
	encoders    chan struct{}     // bounds the cores that compress files
	moreSecrets []string

	mu          sync.Mutex // guards the fields below
	disks       map[place]weak.Pointer[disk]
	config      weak.Pointer[config.Config] // the argument of the last Build
	secretNames []string
	secrets     *secrets
}

// thread is the state that belongs to one event loop.
type thread struct {
	*engine.Thread
	downloads freelist.List[download, *download]
	lookups   map[*disk][]*lookup // collected during this turn of the loop
	piece     []byte              // see scratch
}

// New returns the service for the threads of an engine. No folder may contain the configuration's secrets, or moreSecrets.
func New(en *engine.Engine, moreSecrets []string) *Service {
	limit := unix.Rlimit{Cur: 1024}
	_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) // on failure, the usual limit stays
	s := &Service{
		engine: en, descriptors: int64(min(limit.Cur, 1<<30)), disks: map[place]weak.Pointer[disk]{},
		extraCalls: make(chan struct{}, maxExtraCalls), encoders: make(chan struct{}, len(en.Threads)), moreSecrets: moreSecrets,
	}
	s.memory.files, s.memory.limit = map[key]*file{}, &en.Memory.Limit
	s.memory.pins, s.memory.shares = map[pin]int{}, map[netip.Addr]int64{}
	for _, t := range en.Threads {
		s.threads = append(s.threads, &thread{Thread: t, lookups: map[*disk][]*lookup{}})
	}
	en.DownloadShortage = s.shortageFor
	return s
}

const descriptorShare = 8

// maxOpen returns the limit for Service.open. Together with the counter's reserve, downloads take at most a quarter of
// the descriptors, and their buffers about a third of the memory.
func (s *Service) maxOpen() int {
	return int(min(s.descriptors/descriptorShare, s.engine.Memory.Limit.Load()/(512<<10)))
}

// shortageFor makes a client's paused readers give way, in the name of the limit that decides maxOpen.
func (s *Service) shortageFor(client netip.Addr) *loop.Shortage {
	switch limit := s.maxOpen(); {
	case !s.open.IsShortFor(fairshare.Network(client), limit):
		return nil
	case int64(limit) == s.descriptors/descriptorShare:
		return &loop.Shortage{Reason: lb.NoDescriptors, Limit: "LimitNOFILE"}
	}
	return &loop.Shortage{Reason: lb.MemoryLimit, Limit: "limits.memory"}
}

// stage is the folder of one route. It implements engine.Folder.
type stage struct {
	*config.Folder
	disk     *disk
	secrets  *secrets
	prefixes []string // the folder replaces these in the path that it gets
	matched  []string // the route's prefixes, even if a filter rewrites the path
	tries    []try
	hasPool  bool
}

// Build returns the stage for f, which is either r.Files or the route's folder for X-Accel-Redirect. It does not touch
// the file system, so no folder can delay or fail a change of the configuration.
func (s *Service) Build(c *config.Config, r *config.Route, f *config.Folder) engine.Folder {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.config.Value() != c {
		s.follow(c)
	}
	at := place{f.Folder, f.Links, f.Precompressed, f == r.Files && r.HasPool()}
	d := s.disks[at].Value()
	if d == nil {
		d = newDisk(s, at)
		s.disks[at] = weak.Make(d)
	}
	st := &stage{Folder: f, disk: d, secrets: s.secrets, tries: triesOf(f)}
	if f == r.Files {
		st.prefixes, st.hasPool = r.FolderPrefixes(), r.HasPool()
		st.matched = (&config.Route{Match: r.Match}).FolderPrefixes()
	}
	return st
}

// follow prepares for the routes of a new configuration. Disks outlive a configuration, so that a reload neither
// empties the memory nor gives a hanging folder more threads.
func (s *Service) follow(c *config.Config) {
	s.config = weak.Make(c)
	maps.DeleteFunc(s.disks, func(_ place, d weak.Pointer[disk]) bool { return d.Value() == nil })
	if names := c.SecretFiles(); s.secrets == nil || !slices.Equal(names, s.secretNames) {
		all := slices.Concat(names, s.moreSecrets)
		s.secretNames, s.secrets = names, &secrets{find: func() *secretpath.Set { return secretpath.New(all) }}
	}
}

func onlyReads(req *l7.Request) bool { return req.Method == "GET" || req.Method == "HEAD" }

func (st *stage) Open(x *engine.Exchange) engine.Download {
	if st.hasPool && !onlyReads(x.Session.Request) {
		return nil
	}
	return st.newDownload(x)
}

func (st *stage) Redirect(x *engine.Exchange, res *l7.Response, value string) engine.Download {
	name, ok := redirectedName(value, x.Route.Config.AccelRedirect.Prefix)
	if !ok {
		return nil
	}
	d := st.newDownload(x)
	d.isRedirected, d.names = true, append(d.names, candidate{name: name})
	for _, f := range res.Header {
		if f.Value != "" && !slices.Contains(replacedFields, strings.ToLower(f.Name)) {
			d.response.Header.Add(strings.Clone(f.Name), strings.Clone(f.Value))
		}
	}
	return d
}

// replacedFields are the fields of a response with X-Accel-Redirect that do not apply to the file.
var replacedFields = []string{"x-accel-redirect", "content-length", "content-encoding", "content-range", "accept-ranges", "etag",
	"last-modified", "content-md5", "content-digest", "repr-digest", "digest", "trailer", "x-content-type-options"}

func (st *stage) HasGuardedNames(x *engine.Exchange) bool {
	for path := range st.possiblePaths(x) {
		if missing, err := x.GuardsOf(path); err != nil || missing != nil {
			return true
		}
	}
	return false
}

func (st *stage) Withheld(x *engine.Exchange) (lines []string) {
	if !onlyReads(x.Session.Request) {
		return nil
	}
	for path := range st.possiblePaths(x) {
		start := "if the folder finds the file whose own path is " + path + ", it is withheld"
		missing, err := x.GuardsOf(path)
		if err != nil {
			lines = append(lines, start+" with 403: "+err.Error())
			continue
		}
		for i := range missing {
			lines = append(lines, start+" unless the request passes "+missing[i].Name)
		}
	}
	return slices.Compact(lines)
}

// possiblePaths yields the other paths of all files that a request might get. It does not read the disk.
func (st *stage) possiblePaths(x *engine.Exchange) iter.Seq[string] {
	return func(yield func(string) bool) {
		own := urlpath.Canonical(x.Session.Request.Target)
		isRewritten := x.MayRewritePath() // then any path may name a directory
		for i := range st.tries {
			t := &st.tries[i]
			hasSlash := strings.HasSuffix(t.apply(below(own, st.prefixes)), "/")
			for _, isIndex := range [...]bool{false, true} {
				if isIndex != hasSlash && !isRewritten {
					continue
				}
				for path := range st.otherPaths(own, candidate{try: t, isIndex: isIndex}) {
					if !yield(path) {
						return
					}
				}
			}
		}
	}
}
