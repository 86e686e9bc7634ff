package bypass

import (
	"path"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/l7/route"
	"github.com/cirque-lb/lb/internal/l7/urlpath"
	"github.com/cirque-lb/lb/internal/secretpath"
)

// A folder is a destination like a pool, and its path stands in for the pool's name. But unlike pools, folders can
// contain each other.

func isFolder(destination string) bool { return strings.HasPrefix(destination, "/") }

// fileOf returns the file that a request asks for, or "" if its route has no folder.
func (s *search) fileOf(o outcome) string {
	if o.rule == nil || o.rule.Config.Files == nil {
		return ""
	}
	sent, ok := s.upstream(o)
	if !ok {
		return ""
	}
	for _, prefix := range o.rule.Config.FolderPrefixes() {
		if rest, ok := urlpath.CutPrefix(sent.path, prefix); ok {
			sent.path = rest
			break
		}
	}
	return path.Join(o.rule.Config.Files.Folder, sent.path)
}

// protects reports whether the guard is meant to keep a request from one of its destinations.
func (s *search) protects(g *guard, o outcome, destination string) bool {
	if !isFolder(destination) {
		return g.kind == refuses || slices.Contains(g.pools, destination)
	}
	if o.method != "GET" && o.method != "HEAD" {
		return false
	}
	file := s.fileOf(o) + "/"
	return g.kind == refuses || slices.ContainsFunc(g.pools, func(folder string) bool { return strings.HasPrefix(file, folder+"/") })
}

// otherFolders looks for routes that serve a guarded file under another URL.
func (s *search) otherFolders(g *guard) {
	if g.kind == selects || g.isNotFound() || !s.hasFolders {
		return
	}
	for _, target := range s.stopped(g, g.match.Paths()) {
		file := s.guardedFile(s.send(target))
		if file == "" {
			continue
		}
		for folder := range secretpath.Upwards(file) {
			for _, rule := range s.forwarding[place{pool: folder}] {
				if s.steps < 0 {
					return
				}
				if o, found := s.requestForFile(g, target, rule, file); found {
					s.report(g, o, "", "guard that request too; or move "+file+" out of that folder")
					return
				}
			}
		}
	}
}

// guardedFile returns the file that a stopped request would get without the guard, or "".
func (s *search) guardedFile(o outcome) string {
	for _, o.rule = range s.router.Rules[o.rule.Position:] {
		s.steps--
		if len(poolsOf(o.rule.Config)) > 0 && o.matches(o.rule) {
			return s.fileOf(o)
		}
	}
	return ""
}

func (s *search) requestForFile(g *guard, target request, rule *route.Rule, file string) (_ outcome, found bool) {
	m := &rule.Config.Match
	r, ok := s.requestFor(m)
	if !ok || m.TestsAddress() {
		return outcome{}, false
	}
	r.client = target.client
	if len(m.Host) == 0 {
		r.host = target.host
	}
	for _, source := range s.samples(slices.Concat(m.Paths(), rewrittenPaths(rule.Config))) {
		for _, r.path = range withTails(source, strings.TrimPrefix(file, rule.Config.Files.Folder)) {
			if r.host == target.host && r.path == target.path {
				continue // the other searches vary the rest of the request
			}
			if o := s.send(r); o.rule == rule && s.fileOf(o) == file && s.missedBy(g, o) != "" {
				return o, true
			}
		}
	}
	return outcome{}, false
}

// reachesPool is like missedBy, for the searches that guess how backends read paths. A folder needs no such guess.
func (s *search) reachesPool(g *guard, o outcome) bool {
	reached := s.missedBy(g, o)
	return reached != "" && !isFolder(reached)
}
