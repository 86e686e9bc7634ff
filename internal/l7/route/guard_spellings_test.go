package route

import (
	"strings"
	"testing"
)

func TestAGuardCoversTheOtherSpellingsOfItsPath(t *testing.T) {
	for _, guard := range []string{"filters: [guard], pool: app", "respond: { status: 403 }", "respond: { status: 444 }"} {
		for _, path := range []string{"/admin", "/admin/", "/Admin", "=/admin", "=/admin/"} {
			below := 0
			if strings.HasPrefix(path, "=") {
				below = 1
			}
			expectRoutes(t, "{ match: { path: "+path+" }, "+guard+" }, { pool: app }", map[string]int{
				"/admin": 0, "/admin/": 0, "/ADMIN": 0, "/aDmin/?x": 0, "/%41dmin": 0, "/admin.json": 0, "/ADMIN.v1.JSON/": 0,
				"/admin%2Ejson": 0, "//Admin": 0, "/Admin/users": below, "/ADMIN/users.json": below,
				"/administrator": 1, "/ADMINISTRATOR": 1, "/admin2": 1, "/admin.d/x": 1, "/x/admin": 1, "/.admin": 1, "/": 1,
			})
		}
	}
	expectRoutes(t, "{ match: { path: [/%C3%BCber/a.b, /admin] }, filters: [guard], pool: app }, { pool: app }",
		map[string]int{"/%C3%9CBER/A.B.xml": 0, "/%C3%BCber/a": 1, "/ADMIN;x": 0, "/ADMIN%2Fusers": 0})
}

func TestOtherSpellingsOpenNothing(t *testing.T) {
	const guard = "{ match: { path: /admin, not: { path: /admin/ping } }, filters: [guard], pool: app }"
	expectRoutes(t, "{ match: { path: [/admin/login, =/admin.css] }, pool: app }, "+guard+", { pool: app }", map[string]int{
		"/admin/login": 0, "/admin.css": 0, "/ADMIN/login": 1, "/admin/login.json": 1, "/admin/ping": 2, "/ADMIN/ping": 1,
	})
	expectRoutes(t, "{ match: { path: /admin }, filters: [grant], pool: app }, { pool: app }", map[string]int{"/ADMIN": 1})
	expectRoutes(t, "{ match: { path: ~^/admin$ }, filters: [guard], pool: app }, { pool: app }", map[string]int{"/ADMIN": 1})
	expectRoutes(t, "{ match: { path: /admin, host: b.example }, filters: [guard], pool: app }, { pool: app }",
		map[string]int{"/ADMIN": 1, "/ADMIN|host: b.example": 0})
}

func TestOtherSpellingsNeitherChangeThePoolNorDropAGuard(t *testing.T) {
	const admin = "{ match: { path: /admin }, filters: [guard: admins], pool: app }, "
	for rest, want := range map[string]int{
		"{ pool: other }":                                1,
		"{ respond: { status: 200 } }":                   1,
		"{ filters: [limit], pool: app }":                0,
		"{ filters: [guard: admins, grant], pool: app }": 1,
		"{ filters: [guard: users], pool: app }":         rejected,
		"{ filters: [move], pool: app }":                 rejected,
		"{ split: { app: 1, other: 1 } }":                rejected,
	} {
		expectRoutes(t, admin+rest, map[string]int{"/admin.json": want})
	}
}

func TestARateLimitCoversOtherSpellingsIfNothingElseChanges(t *testing.T) {
	const login = "{ match: { path: /login }, filters: [rate: strict], pool: app }, "
	for rest, want := range map[string]int{
		"{ pool: app }":                          0,
		"{ pool: other }":                        1,
		"{ filters: [rate: wide], pool: app }":   1,
		"{ filters: [guard: users], pool: app }": 1,
		"{ match: { path: /login.json }, filters: [guard], pool: app }, { pool: app }": 1,
	} {
		expectRoutes(t, login+rest, map[string]int{"/LOGIN.json": want})
	}
	expectRoutes(t, "{ match: { path: /login }, filters: [rate, grant], pool: app }, { pool: app }", map[string]int{"/LOGIN": 1})
}

func TestOtherSpellingsWidenOnlyTheWhenOfAGuard(t *testing.T) {
	for filter, want := range map[string]bool{
		"{ guard: {}, when: { path: /admin/ } }":                       true,
		"{ guard: {}, when: [{ path: /b }, { path: =/admin }] }":       true,
		"{ guard: {}, when: { path: /admin, method: POST } }":          false,
		"{ guard: {}, unless: { path: /admin } }":                      true,
		"{ guard: {}, when: { path: /admin, not: { path: /admin } } }": true,
		"{ rate: {}, when: { path: /admin } }":                         true,
		"{ grant: {}, when: { path: /admin } }":                        false,
	} {
		x, c := routerOf(t, `listeners: { web: { bind: "127.0.0.1:1" } }`+"\nroutes: [{ filters: ["+filter+"], pool: app }]")
		f := &c.Routes[0].Filters[0]
		condition, err := NewCondition(f, f.Role(), x.Files)
		if err != nil {
			t.Fatal(err)
		}
		for _, path := range []string{"/ADMIN", "/admin.json"} {
			s, host := requestOf(path)
			readings := ReadingsOf(s, host, false)
			if got, err := condition.Applies(&readings); got != want || err != nil {
				t.Errorf("%s for %s: applies is %v, %v", filter, path, got, err)
			}
		}
	}
}
