package render

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	public "github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/filter"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

func parse(c public.Config) (*config.Config, error) {
	d, err := Config(&c, "test")
	if err != nil {
		return nil, err
	}
	parsed, err := config.Parse(d.Text, config.Options{Filters: stock.Check(filter.With(d.Builders()))})
	return parsed, d.Locate(err, "")
}

func site(routes ...public.Route) public.Config {
	return public.Config{Listeners: map[string]public.Listener{"web": {Bind: []string{":80"}}}, Routes: routes}
}

func TestValuesMeanTheSameAsAFile(t *testing.T) {
	c := site(public.Route{
		Match: public.Match{Header: map[string]public.Values{"a": {public.Absent}, "b": {"~"}, "c": {"true"}}}, Split: map[string]int{"a": 0, "b": 1},
	})
	c.Log.Redact, c.Workers.Locality, c.Limits.Head = []string{}, new(false), 32<<10
	c.Pools = map[string]public.Pool{
		"a": {
			Backends: []public.Backend{{Address: "10.0.0.1:80", Weight: new(0)}, {Address: "10.0.0.2:80"}},
			Check:    &public.Check{GRPC: new("")},
		},
		"b": {Backends: []public.Backend{}, Balance: "maglev", BoundedLoad: 1.25, Panic: 0.07, SlowStart: 90 * time.Second},
	}
	got, err := parse(c)
	if err != nil {
		t.Fatal(err)
	}
	want, err := config.Parse([]byte(`
log: { redact: [] }
workers: { locality: false }
limits: { head: 32KiB }
listeners: { web: { bind: ":80" } }
routes: [ { match: { header: { a: false, b: true, c: "true" } }, split: { a: 0, b: 1 } } ]
pools:
  a: { backends: [ { address: "10.0.0.1:80", weight: 0 }, "10.0.0.2:80" ], check: { grpc: "" } }
  b: { backends: [], balance: maglev, bounded_load: 1.25x, panic: 7%, slow_start: 90s }
`), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	if changes := config.Diff(want, got); len(changes) > 0 {
		t.Error(changes)
	}
}

// fill sets all fields that have a key.
func fill(v reflect.Value) {
	switch v.Kind() {
	case reflect.Struct:
		for f, value := range v.Fields() {
			if f.Tag.Get("key") != "" {
				fill(value)
			}
		}
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(v.Elem())
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(v.Index(0))
	case reflect.Map:
		item := reflect.New(v.Type().Elem()).Elem()
		fill(item)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(reflect.ValueOf("a"), item)
	case reflect.Interface:
		v.Set(reflect.ValueOf(l7.Filter{}))
	case reflect.Func:
		v.Set(reflect.MakeFunc(v.Type(), nil))
	case reflect.String:
		v.SetString("a")
	case reflect.Bool:
		v.SetBool(true)
	default:
		v.Set(reflect.ValueOf(1).Convert(v.Type()))
	}
}

func TestTheParserKnowsTheKeyAndFormOfEveryField(t *testing.T) {
	var c public.Config
	fill(reflect.ValueOf(&c).Elem())
	for _, f := range []public.Filter{
		&public.Access{}, &public.BasicAuth{}, &public.Body{}, &public.Cache{}, &public.Compress{},
		&public.CORS{}, &public.ErrorPage{}, &public.ForwardAuth{},
		&public.GRPCWeb{}, &public.Headers{}, &public.JWT{}, &public.Mirror{}, &public.RateLimit{}, &public.RequestID{}, &public.Rewrite{},
	} {
		fill(reflect.ValueOf(f).Elem())
		c.Routes = append(c.Routes, public.Route{Filters: []public.Filter{f}, Pool: "a"})
	}
	_, err := parse(c)
	es, _ := errors.AsType[config.Errors](err)
	if len(es) == 0 {
		t.Fatalf("arbitrary values gave %v", err)
	}
	ofForm := []string{config.CodeSyntax, config.CodeUnknownKey, config.CodeType, config.CodeDuration,
		config.CodeSize, config.CodeShare, config.CodeFilterUnknown}
	for _, e := range es {
		if slices.Contains(ofForm, e.Code) || !strings.HasPrefix(e.File, "Config.") {
			t.Error(e)
		}
	}
}

func TestEveryTextStaysOneValue(t *testing.T) {
	parts := []string{"a", " ", "\n", "\r", "\t", `"`, `'`, `\`, ": ", " #", "- ", "---", "{", "]",
		"*", "&", "${HOME}", "é", "😀", "\x00", "\x1b", "\u2028", "\npools: {}"}
	random := rand.New(rand.NewPCG(1, 2))
	for range 500 {
		text := ""
		for range 1 + random.IntN(6) {
			text += parts[random.IntN(len(parts))]
		}
		c, err := parse(site(public.Route{Respond: &public.Respond{Body: text}}))
		if err != nil || c.Routes[0].Respond.Body != text {
			t.Fatalf("%q has changed: %v", text, err)
		}
	}
}

type foreignFilter struct{ l7.Filter }

func TestErrorsNameTheirPlaceInGo(t *testing.T) {
	with := func(f public.Filter) public.Route {
		return public.Route{Filters: []public.Filter{public.Compress{}, f}, Respond: &public.Respond{}}
	}
	for _, c := range []struct {
		place string
		route public.Route
	}{
		{"Pool", public.Route{Pool: "missing"}},
		{"Name", public.Route{Name: "\xff"}},
		{"Timeout.Idle", public.Route{Timeout: public.RouteTimeout{Idle: 30}}},
		{"Filters[1]", with(nil)},
		{"Filters[1]", with(foreignFilter{})},
		{"Filters[1]", with(public.Conditional{Filter: public.Conditional{}})},
		{"Filters[1].Filter.Keep", with(public.Conditional{Filter: public.RequestID{Keep: "some"}})},
	} {
		_, err := parse(site(with(l7.Filter{}), c.route))
		if want := "Config.Routes[1]." + c.place + ": "; !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

func TestBuildsDifferOnlyOutsideTheObjects(t *testing.T) {
	a, _ := Config(new(site()), "a")
	b, _ := Config(new(site()), "b")
	if !a.Owns(a.Text) || a.Owns(b.Text) {
		t.Error("the signature does not identify the build")
	}
	if !bytes.Equal(config.Objects(a.Text), config.Objects(b.Text)) {
		t.Error("the nodes of a cluster would report different configurations")
	}
}

func TestTheLongestListOfBackendsParses(t *testing.T) {
	var all []public.Backend
	for i := range config.MaxBackends {
		all = append(all, public.Backend{Address: fmt.Sprint("10.0.0.1:", i+1), Weight: new(2), Backup: true})
	}
	d, _ := Config(new(public.Config), "build")
	d, _ = d.WithPools(map[string]public.Pool{"app": {Backends: all}})
	if c, err := config.Parse(d.Text, config.Options{}); err != nil || len(c.Pool("app").Backends) != len(all) {
		t.Errorf("the pool lacks backends: %v", err)
	}
}

// The cache keeps responses across upgrades under the text of the filters that made them.
func TestTheTextOfAFilterDependsOnlyOnItsOwnRoute(t *testing.T) {
	route := func(m public.Match) public.Route { return public.Route{Match: m, Handler: http.NotFoundHandler()} }
	staff, everybody := route(public.Match{Header: map[string]public.Values{"x-staff": {"1"}}}), route(public.Match{})
	before, errBefore := parse(site(route(public.Match{Path: []string{"/other"}}), staff, everybody))
	after, errAfter := parse(site(staff, everybody))
	if errBefore != nil || errAfter != nil {
		t.Fatal(errBefore, errAfter)
	}
	for i, old := range before.Routes {
		for k, r := range after.Routes {
			if isSame := old.Filters[0].String() == r.Filters[0].String(); isSame != (i == k+1) {
				t.Errorf("route %d had %s, and route %d now has %s", i, old.Filters[0], k, r.Filters[0])
			}
		}
	}
}

func TestAnEmptyAllowListIsAnError(t *testing.T) {
	_, err := parse(site(public.Route{Match: public.Match{Client: new([]public.Network)}, Handler: http.NotFoundHandler()}))
	if !strings.Contains(fmt.Sprint(err), "Config.Routes[0].Match.Client") {
		t.Errorf("got %v", err)
	}
}

func TestProcessesAgreeWhateverTheOrderOfTheirRoutes(t *testing.T) {
	render := func(hosts ...string) *Document {
		var c public.Config
		for _, host := range hosts {
			match := public.Match{Host: []string{host}, Client: new([]public.Network)}
			c.Routes = append(c.Routes, public.Route{Match: match, Filters: []public.Filter{l7.Filter{}}})
		}
		d, _ := Config(&c, "build")
		return d
	}
	if d := render("a", "b"); !d.Owns(render("b", "a").Text) || d.Owns(render("a", "c").Text) {
		t.Error("the signature does not identify the set of routes")
	}
}
