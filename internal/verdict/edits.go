package verdict

import (
	"reflect"
	"slices"

	"github.com/cirque-lb/lb/internal/config"
)

// EditedRoutes returns the routes whose requests may be handled differently after a configuration change, keyed by the
// names that their counters use. A route that is only renamed, or gains an extra host, is not included.
func EditedRoutes(before, after *config.Config) map[string]Edit {
	listeners := refilteredListeners(before, after)
	if len(listeners) == 0 && slices.Equal(before.Routes, after.Routes) {
		// Nothing that affects a route has changed. This is the case if only the backends changed, for example.
		return nil
	}
	places := map[selector]int{}
	for i, r := range slices.Backward(after.Routes) {
		for _, s := range selectorsOf(r) {
			places[s] = i
		}
	}
	edits := map[string]Edit{}
	// Detect reordering. If another route has moved ahead of r, it may now take some of r's requests.
	//
	// The loop walks the old routes backwards, so the routes already visited are those that used to follow r. For each
	// host, firstOfLater holds the earliest position that any of them has in the new list.
	firstOfLater := map[string]int{}
	for _, r := range slices.Backward(before.Routes) {
		var edit Edit
		for _, s := range selectorsOf(r) {
			place, exists := places[s]
			if !exists {
				edit.Narrowed = true
				continue
			}
			for _, host := range []string{s.host, ""} {
				if first, ok := firstOfLater[host]; ok && first < place {
					edit.Narrowed = true
				}
			}
			if first, ok := firstOfLater[s.host]; !ok || place < first {
				firstOfLater[s.host] = place
			}
			edit.Altered = edit.Altered || !handlesAlike(r, after.Routes[place])
		}
		for _, name := range listeners {
			edit.Altered = edit.Altered || len(r.Match.Listener) == 0 || slices.Contains(r.Match.Listener, name)
		}
		if edit.Narrowed || edit.Altered {
			edits[r.Label()] = edit
		}
	}
	return edits
}

// A selector holds a route's match conditions for one of its hosts.
type selector struct{ host, conditions string }

func selectorsOf(r *config.Route) (all []selector) {
	conditions := conditionsOf(r.Match)
	for _, host := range r.Match.Host {
		all = append(all, selector{host, conditions})
	}
	if all == nil {
		return []selector{{"", conditions}}
	}
	return all
}

// conditionsOf identifies the conditions apart from the hosts.
func conditionsOf(m config.Match) string {
	m.Host = nil
	return config.MatchKey(m)
}

func handlesAlike(a, b *config.Route) bool {
	return a == b || a.Pool == b.Pool && sameFilters(a.Filters, b.Filters) && reflect.DeepEqual(a.Split, b.Split) &&
		config.Equal(a.Prefer, b.Prefer) && rootOf(a) == rootOf(b)
}

func rootOf(r *config.Route) string {
	if r.Files == nil {
		return ""
	}
	return r.Files.Folder
}

func sameFilters(a, b []config.FilterSpec) bool {
	return slices.EqualFunc(a, b, func(a, b config.FilterSpec) bool { return a.String() == b.String() })
}

func refilteredListeners(before, after *config.Config) (names []string) {
	filters := map[string][]config.FilterSpec{}
	for _, l := range before.Listeners {
		filters[l.Name] = l.Filters
	}
	for _, l := range after.Listeners {
		if old, existed := filters[l.Name]; existed && !sameFilters(old, l.Filters) {
			names = append(names, l.Name)
		}
	}
	return names
}
