package route

import (
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/l7"
)

// A backend that uses one of several values never serves a request for which a route with
// other filters exists.
func TestRepeatedValuesCannotAvoidARoute(t *testing.T) {
	served, refused := 0, 0
	rapid.Check(t, func(t *rapid.T) {
		l := listenerByValues(t)
		values := rapid.SliceOfN(rapid.SampledFrom([]string{"1", "2", "3"}), 0, 3)
		s := sessionOf("GET", "a.example", "/")
		fields, parameters := values.Draw(t, "fields"), values.Draw(t, "parameters")
		for _, v := range fields {
			s.Request.Header = append(s.Request.Header, l7.Field{Name: "X-A", Value: v})
		}
		separator := rapid.SampledFrom([]string{"&", ";"}).Draw(t, "separator")
		s.Request.Target = "/?a=" + strings.Join(parameters, separator+"a=")
		route, err := l.selectRoute(s)
		if err != nil {
			refused++
			return
		}
		if route == nil || route.respondsItself() {
			return
		}
		served++
		for name, taken := range map[string]func([]string) string{
			"the first": func(v []string) string { return slices.Concat(v, []string{""})[0] },
			"the last":  func(v []string) string { return slices.Concat([]string{""}, v)[len(v)] },
		} {
			plain := sessionOf("GET", "a.example", "/?a="+url.QueryEscape(taken(parameters)))
			plain.Request.Header = l7.Header{{Name: "X-A", Value: taken(fields)}}
			k := lookup{session: plain, host: "a.example", path: "/"}
			if owner := l.index.firstRule(&k); owner == nil || owner.respondsItself() ||
				!slices.Equal(owner.appliedFilters, route.appliedFilters) {
				t.Fatalf("%s with %v has route %+v; a backend that takes %s value finds what %+v guards",
					s.Request.Target, s.Request.Header, route.Config.Match, name, owner)
			}
		}
	})
	if served == 0 || refused == 0 {
		t.Errorf("%d requests were served and %d refused", served, refused)
	}
}

// listenerByValues draws routes that match a header field, a query parameter or both.
func listenerByValues(t *rapid.T) *testListener {
	var routes []*Rule
	for i := range rapid.IntRange(1, 12).Draw(t, "routes") {
		c := &config.Route{}
		if v := rapid.IntRange(0, 3).Draw(t, "field"); v > 0 {
			c.Match.Header = map[string]config.Values{"x-a": {fmt.Sprint(v)}}
		}
		if v := rapid.IntRange(0, 3).Draw(t, "parameter"); v > 0 {
			c.Match.Query = map[string]config.Values{"a": {fmt.Sprint(v)}}
		}
		if rapid.IntRange(0, 4).Draw(t, "answer") == 0 {
			c.Respond = &config.Respond{Status: 403}
		}
		r, err := NewRule(c, len(routes), nil, nil)
		if err != nil {
			t.Fatal(err)
		}
		r.appliedFilters = []appliedFilter{{"headers", fmt.Sprint(i % 2), 0, false}}
		routes = append(routes, r)
	}
	index, err := NewTable(routes)
	if err != nil {
		t.Fatal(err)
	}
	return &testListener{index: index}
}
