package route

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
)

// tangledPath has too many readings to list.
var tangledPath = "/x;y/z%2Fz%5Cz/" + strings.Repeat("z", 8<<10)

func decode(t *testing.T, text string, into any) {
	t.Helper()
	n, err := config.ParseNode("test.yaml", []byte("{ "+text+" }"))
	if err == nil {
		err = n.Decode(into)
	}
	if err != nil {
		t.Fatal(text, err)
	}
}

func conditionFrom(t *testing.T, text string, role config.Role) *Condition {
	t.Helper()
	var f config.FilterSpec
	decode(t, text, &f.FilterConditions)
	c, err := NewCondition(&f, role, nil)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func outcome(c *Condition, request string, normalize bool) string {
	s, host := requestOf(request)
	readings := ReadingsOf(s, host, normalize)
	switch applies, err := c.Applies(&readings); {
	case err != nil:
		return "rejects"
	case applies:
		return "runs"
	}
	return "skipped"
}

func TestAFilterTakesTheSafeSideIfReadingsDisagree(t *testing.T) {
	type list = []string
	for match, c := range map[string]struct{ always, never, unclear list }{
		`path: /admin`: {list{"/admin", "/%61dmin/x", "/admin/x;y", "get /admin"}, list{"/", "/a//b", "*", "*;/../admin"},
			list{"/x/..%2Fadmin", "/admin;x", "/admin/../x", "//admin", tangledPath}},
		`not: { path: /admin }`: {list{"/"}, list{"/admin"}, list{"/admin;x", tangledPath}},
		`host: a.example`:       {list{"/", tangledPath}, list{"/|host: b"}, nil},
		`listener: web`:         {list{"/", "/|listener: web:8080"}, list{"/|listener: staff"}, nil},
		`method: GET`:           {list{"/", "/a;b"}, list{"HEAD /", "head /"}, list{"get /"}},
		`cookie: { a: "1" }`: {list{"/|cookie: a=1", "/|cookie: a=1; a=1"}, list{"/", "/|cookie: a=2; a=3", "/|cookie: A=1"},
			list{"/|cookie: a=1; a=2", "/|cookie: a=2|cookie: a=1", "/|cookie: a=2; a=1; a=2"}},
		`header: { x-a: "1" }`: {list{"/|X-A: 1", "/|x-a: 1|x.a: 1"}, list{"/|x.a: 2"},
			list{"/|x.a: 1", "/|x-a: 1|x.a: 2", "/|x.a: 2|x-a: 1", "/|x-a: 2|x-a: 1"}},
		`header: { upgrade: websocket }`: {list{"/|upgrade: WebSocket"}, list{"/"}, list{"/|upgrade: h2c, websocket"}},
		`query: { a: "1" }`: {list{"/?a=1", "/?%61=%31&b;c", "/?a=1&A=1"}, list{"/?a=2&A=3", "/?b;c"},
			list{"/?a=1&a=2", "/?a=2&a=1", "/?b;a=1", "/?a=1;b", "/?A=1", "/?a[]=1", "/?a[x]=1", "/?b;A=1", "/?a=1&a[]=2&A=1"}},
		`query: { a: false }`:             {list{"/?b"}, list{"/?a"}, list{"/?A", "/?a[]"}},
		`query: { a: "1", b: "1" }`:       {list{"/?a=1&b=1"}, list{"/?a=1"}, list{"/?a=1&a=2&b=1", "/?a=1&A=2&b=1"}},
		`path: /admin, query: { a: "1" }`: {list{"/admin?a=1"}, list{"/admin;x?a=2"}, list{"/admin;x?b;a=1", "/admin;x?A=1"}},
	} {
		for key, clear := range map[string][2]string{"when": {"runs", "skipped"}, "unless": {"skipped", "runs"}} {
			for role, safe := range map[config.Role]string{
				config.Authorizes: "runs", config.AddsNoRights: "runs", config.Caches: "skipped", 0: "rejects",
			} {
				condition := conditionFrom(t, key+": { "+match+" }", role)
				expect := func(requests list, want string) {
					for _, request := range requests {
						hasOddMethod := strings.HasPrefix(request, "get") || strings.HasPrefix(request, "head")
						if role == config.Caches && hasOddMethod {
							continue // see TestACacheSeesEveryRequestThatMayInvalidate
						}
						if got := outcome(condition, request, false); got != want {
							t.Errorf("%s %s, role %b: %.40s: got %q, want %q", key, match, role, request, got, want)
						}
					}
				}
				expect(c.always, clear[0])
				expect(c.never, clear[1])
				expect(c.unclear, safe)
			}
		}
	}
}

func TestACacheSeesEveryRequestThatMayInvalidate(t *testing.T) {
	c := conditionFrom(t, `when: { path: /a }`, config.Caches)
	for request, want := range map[string]string{"GET /": "skipped", "HEAD /": "skipped", "POST /": "runs", "get /": "runs"} {
		if got := outcome(c, request, false); got != want {
			t.Errorf("%s: got %q, want %q", request, got, want)
		}
	}
}

func TestAConditionReadsThePathThatANormalizingListenerSends(t *testing.T) {
	if got := outcome(conditionFrom(t, `when: { path: /admin }`, 0), "/admin/../x", true); got != "skipped" {
		t.Errorf("got %q", got)
	}
}

func TestAFilterWithoutWhenAndUnlessHasNoCondition(t *testing.T) {
	if c := conditionFrom(t, "", 0); c != nil {
		t.Errorf("got %+v", c)
	}
}

func TestAConnectionIsCheckedIfAnyOfItsRequestsCouldBe(t *testing.T) {
	for text, want := range map[string]bool{
		`when: { client: 10.0.0.0/8 }`: true, `when: { client: 11.0.0.0/8 }`: false,
		`when: { listener: web }`: true, `when: { listener: staff }`: false,
		`when: { path: /a }`: true, `when: { path: /a, client: 11.0.0.0/8 }`: false,
		`when: { not: { client: 10.0.0.0/8 } }`: false,
		`unless: { client: 10.0.0.0/8 }`:        false, `unless: { client: 11.0.0.0/8 }`: true,
		`unless: { client: 10.0.0.0/8, path: /a }`: true,
	} {
		if got := conditionFrom(t, text, 0).AppliesToConnection("web", netip.MustParseAddrPort("10.0.0.1:1")); got != want {
			t.Errorf("%s: got %v", text, got)
		}
	}
}
