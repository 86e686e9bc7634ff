package verdict

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/words"
)

// The kinds of problems that more than one rule reports.
const (
	kindErrors  = "errors"
	kindRejects = "rejects"
	kindSlow    = "slow"
)

// Judge finds the problems in the traffic reports of one or more nodes. It also returns notes, which describe changes
// in traffic that may be intentional. The first report must be the local node's.
//
// Judge first examines the sum of all reports. It then examines each report alone, because one broken node would not
// stand out in the sum of a large cluster.
func Judge(reports ...*Report) (problems []api.Problem, notes []string) {
	total := sum(reports)
	// A backend that rejects its requests affects all nodes alike. So rejectingBackends runs only on the sum.
	problems = append(total.problems(), total.rejectingBackends()...)
	if len(reports) == 1 {
		return problems, total.notes()
	}
	inSum := len(problems)
	for _, r := range reports {
		alone := sum([]*Report{r})
		maps.DeleteFunc(alone.Edits, func(route string, _ Edit) bool { return isEditedEverywhere(route, reports) })
		own, failing := alone.problems(), r.failingSubjects()
		isOwn, isListed := keysOf(own), keysOf(problems)
		for i, p := range problems {
			contributes := i < inSum && failing[problemKey{p.Subject, p.Kind}]
			if contributes || isOwn[keyOf(p)] {
				problems[i].Nodes = append(p.Nodes, r.Node)
			}
		}
		for _, p := range own {
			if !isListed[keyOf(p)] {
				p.Nodes, isListed[keyOf(p)] = []string{r.Node}, true
				problems = append(problems, p)
			}
		}
	}
	for i, p := range problems {
		if slices.Equal(p.Nodes, []string{reports[0].Node}) {
			problems[i].Nodes = nil
		}
	}
	return problems, total.notes()
}

// isEditedEverywhere reports whether every node that gets requests for a route has applied an edit to the route. Such
// an edit is judged only by the sum of the reports. A drop in one node's traffic proves nothing, because its visitors
// may have gone to another node.
func isEditedEverywhere(route string, reports []*Report) bool {
	return !slices.ContainsFunc(reports, func(r *Report) bool {
		_, isRequested := r.Routes[route]
		return isRequested && r.Edits[route].Text == ""
	})
}

func (r *Report) problems() []api.Problem {
	return slices.Concat(r.routeErrors(), r.backendErrors(), r.rejections(), r.outages(), r.slowRoutes(), r.slowBackends(),
		r.overloadedPools(), r.limits(), r.stalledBackends())
}

// failingSubjects returns the routes and backends that may be failing on this node. Judge uses the result to name the
// nodes that are involved in a cluster-wide problem.
func (r *Report) failingSubjects() map[problemKey]bool {
	failing := map[problemKey]bool{}
	for i := range r.Failures {
		f := &r.Failures[i]
		served := r.Routes[f.Cause.Route].Served
		kind, within := kindErrors, max(minuteBands, served.newest())
		if f.Cause.Rejected {
			kind, within = kindRejects, shortBands // ignore older rejections, which probably came from a scanner
		}
		if f.Counts.newest() < within {
			failing[problemKey{routeSubject(f.Cause.Route), kind}] = true
		}
	}
	for route := range r.Edits {
		failing[problemKey{routeSubject(route), kindRejects}] = true
	}
	for id, b := range r.Long.Backends {
		failing[problemKey{api.BackendSubject(id), kindErrors}] = b.Failures > 0
		failing[problemKey{api.BackendSubject(id), kindRejects}] = b.Rejected > 0
	}
	return failing
}

// A problemKey identifies a problem across nodes and rules.
type problemKey struct {
	subject api.Subject
	kind    string // or the text, if the problem has no kind
}

func keyOf(p api.Problem) problemKey { return problemKey{p.Subject, cmp.Or(p.Kind, p.Text)} }

func keysOf(problems []api.Problem) map[problemKey]bool {
	keys := make(map[problemKey]bool, len(problems))
	for _, p := range problems {
		keys[keyOf(p)] = true
	}
	return keys
}

// Fold merges related problems, so that each fault is listed once. It also drops duplicates.
//
// A problem's PartOf field lists the subjects that it may belong to. Fold finds the first of these subjects that has a
// problem, and merges the two problems. For example, a pool has no usable backend. Its down backends and its failing
// routes are then listed under the pool's problem, which pages if one of them does.
func Fold(problems []api.Problem) []api.Problem {
	var all []api.Problem
	seen, bySubject := map[problemKey]bool{}, map[api.Subject]int{}
	for _, p := range problems {
		if seen[keyOf(p)] {
			continue
		}
		seen[keyOf(p)] = true
		if _, known := bySubject[p.Subject]; !known {
			bySubject[p.Subject] = len(all)
		}
		all = append(all, p)
	}
	parents := map[int]int{}
	rootOf := func(i int) int {
		for {
			parent, ok := parents[i]
			if !ok {
				return i
			}
			i = parent
		}
	}
	for i, p := range all {
		// Slow clients that occupy all workers of a backend also keep it from responding to its check.
		backend, _ := p.Subject.Backend()
		if p.Kind == KindBusy && seen[problemKey{api.AboutPool.Named(backend.Pool), kindSlow}] {
			p.PartOf = []api.Subject{api.AboutPool.Named(backend.Pool)}
		}
		for _, subject := range p.PartOf {
			if parent, ok := bySubject[subject]; ok && subject != "" && rootOf(parent) != i {
				parents[i] = parent
				break
			}
		}
	}
	related := map[int][]string{}
	for i, p := range all {
		if root := rootOf(i); root != i {
			related[root] = append(related[root], string(p.Subject)+" "+p.Text)
			all[root].Pages = all[root].Pages || p.Pages
		}
	}
	folded := []api.Problem{}
	for i, p := range all {
		if rootOf(i) == i {
			p.PartOf, p.Related = nil, truncateList(related[i])
			folded = append(folded, p)
		}
	}
	return boundKinds(folded)
}

// truncateList shortens a long list of sentences, replacing its end with "N more like these".
func truncateList(all []string) []string {
	if len(all) <= words.MaxNamed+1 {
		return all
	}
	return append(all[:words.MaxNamed], fmt.Sprintf("%d more like these", len(all)-words.MaxNamed))
}

// maxOfAKind bounds the problems that one rule adds to a status.
const maxOfAKind = 20

// boundKinds keeps the problems that page before the others, so that many harmless ones cannot hide an outage.
func boundKinds(all []api.Problem) []api.Problem {
	total, room, listed := map[string]int{}, map[string]int{}, map[string]int{}
	for _, kind := range []string{kindErrors, kindRejects, kindSlow, KindOverload, KindOutage} {
		room[kind] = maxOfAKind // for those that do not page
	}
	for _, p := range all {
		total[p.Kind]++
		if p.Pages && room[p.Kind] > 0 {
			room[p.Kind]--
		}
	}
	kept := all[:0]
	for _, p := range all {
		if left, isBounded := room[p.Kind]; isBounded && total[p.Kind] > maxOfAKind {
			if listed[p.Kind] == maxOfAKind || !p.Pages && left == 0 {
				continue
			}
			if !p.Pages {
				room[p.Kind]--
			}
			listed[p.Kind]++
			if listed[p.Kind] == maxOfAKind {
				p.Text += fmt.Sprintf("; %d more have this problem", total[p.Kind]-maxOfAKind)
			}
		}
		kept = append(kept, p)
	}
	return kept
}

func routeSubject(name string) api.Subject {
	if name == stats.NoRoute {
		return "traffic without a route"
	}
	return api.AboutRoute.Named(quoted(name))
}

// whyRoute returns the command that lists the failed requests of a route.
func whyRoute(name string) string {
	if name == stats.NoRoute {
		return "lbctl why"
	}
	return "lbctl why route " + quoted(name)
}

// quoted puts a route name in single quotes if it contains special characters, so that it can appear in a sentence or a
// shell command. For example, a route without a name needs quotes, because its match conditions serve as its name.
func quoted(name string) string {
	if strings.Trim(strings.ToLower(name), "abcdefghijklmnopqrstuvwxyz0123456789-_.") == "" {
		return name
	}
	return "'" + strings.ReplaceAll(name, "'", `'\''`) + "'"
}
