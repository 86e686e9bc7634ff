package folder_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/api"
)

func TestALoginPageGuardsAFileButAShorterURLDoesNot(t *testing.T) {
	s := start(t, `mkdir -p www/a www/b www/open
for f in index.html a/index.html b/index.html c.html open/index.html open/d.html; do printf page >www/$f; done`, `
routes:
  - { match: { path: [=/a/index.html, =/b/index.html, =/c.html], header: { x-inside: true } }, files: DIR/www }
  - { match: { path: /a/ }, redirect: { path: /login } }
  - { match: { path: /b/ }, respond: { body: Please log in. } }
  - { match: { path: =/c.html }, redirect: { path: / } }
  - { match: { path: '~^/(.*/)index[.]html$' }, redirect: { path: "/{1}" } }
  - { match: { path: '~^/(.*)[.]html$' }, redirect: { path: "/{1}" } }
  - files: { folder: DIR/www, try: ["{path}.html", "{path}/index.html"], fallback: index.html }
    filters: [cache: { ttl: 1h }]`)
	for _, path := range []string{"/a", "/b", "/c"} {
		s.expect("GET "+path, "X-Inside: 1", 200, "<page>")
		s.expect("GET "+path, "", 403, "")
	}
	for _, path := range []string{"/", "/open", "/open/", "/open/d?q=1", "/users/7"} {
		s.expect("GET "+path, "", 200, "<page>")
	}
}

func TestAFileWhosePathNoFolderGetsHasNoOtherName(t *testing.T) {
	s := start(t, "mkdir www; cd www; for f in a.html b.html c.html d.php open.html index.html; do printf page >$f; done", `
routes:
  - { match: { path: '~[.]php$' }, pool: app }
  - { match: { path: =/ }, files: DIR/www }
  - match: { not: { path: [=/a.html, =/b.html, =/c.html, =/index.html] } }
    files: { folder: DIR/www, try: ["{path}.html", "{path}.php"] }
  - { match: { path: =/b.html }, redirect: { path: /login } }
  - { match: { path: [=/c.html, =/index.html] }, pool: app }`)
	for _, path := range []string{"/a", "/b", "/c", "/d"} {
		s.expect("GET "+path, "", 403, "")
	}
	s.expect("GET /open", "", 200, "<page>")
	s.expect("GET /", "", 200, "<page>")
}

// Each way to keep outsiders from /admin/ is combined with each way to give its index another name.
func TestAnotherNameGivesAFileOnlyToClientsThatItsOwnPathAdmits(t *testing.T) {
	const outsiders = "{ path: /admin/, not: { header: { x-inside: true } } }"
	const folder = `files: { folder: DIR/www, try: ["{path}/index.html"] }, filters: [cache: { ttl: 1h }]`
	const tidy = `{ match: { path: '~^/(.*/)index[.]html$' }, redirect: { path: "/{1}" } }`
	guards := []string{
		"match: " + outsiders + ", respond: { status: 404 }",
		"match: " + outsiders + ", redirect: { path: /login/ }",
		"match: " + outsiders + ", pool: app",
		"match: " + outsiders + ", files: DIR/www/login",
		"match: " + outsiders + `, files: { folder: DIR/www/admin, try: [login.html, "{path}"] }`,
		"match: " + outsiders + ", files: DIR/www, filters: [rewrite: { to: /login/ }]",
		"match: " + outsiders + ", files: DIR/www/admin, filters: [access: { allow: [10.0.0.0/8] }]",
	}
	sites := []string{
		"{ match: { path: '~^/[a-z]+$' }, " + folder + " }, " +
			"{ files: DIR/www, filters: [{ access: { allow: [10.0.0.0/8] }, when: " + outsiders + " }] }",
		"{ " + strings.Replace(folder, "[cache", "[{ rewrite: { to: /login/ }, when: "+outsiders+" }, cache", 1) + " }",
	}
	for _, guard := range guards {
		sites = append(sites, "{ "+guard+" }, { "+folder+" }", "{ match: { path: '~^/[a-z]+$' }, "+folder+" }, { "+guard+" }")
	}
	for _, site := range sites {
		for _, routes := range []string{site, tidy + ", " + site} {
			t.Run("", func(t *testing.T) {
				t.Log(routes)
				s := start(t, "mkdir -p www/admin www/login; printf page | tee www/admin/index.html www/login/index.html", "routes: ["+routes+"]")
				s.expect("GET /admin", "X-Inside: 1", 200, "<page>")
				status := 403
				if strings.HasPrefix(site, "{ "+guards[0]) {
					status = 404 // the guard itself covers this spelling
				}
				s.expect("GET /admin", "", status, "")
				s.expect("GET /login", "", 200, "<page>")
			})
		}
	}
}

func TestOrdinaryRoutesDoNotWithholdAPublicIndex(t *testing.T) {
	const page = "{ match: { path: =/app/ }, files: DIR/www }, "
	for _, routes := range []string{
		page + "{ match: { path: / }, respond: { status: 404 } }",
		page + "{ match: { path: / }, pool: app, filters: [basic_auth: { file: users }] }",
		page + "{ pool: app, filters: [{ basic_auth: { file: users }, when: { not: { path: /health } } }] }",
		page + "{ match: { path: /app }, pool: app }",
		"{ match: { path: =/app/index.html }, files: DIR/www }, { match: { path: /app }, files: DIR/www/app }",
		`{ match: { path: '~^/app/(.*[.]html)$' }, filters: [rewrite: { to: "/{1}" }], files: DIR/www/app }, files: DIR/www`,
	} {
		t.Run("", func(t *testing.T) {
			t.Log(routes)
			start(t, "mkdir -p www/app; printf page >www/app/index.html", "routes: ["+routes+"]").expect("GET /app/", "", 200, "<page>")
		})
	}
}

func TestOnlyAPathThatCanNameAGuardedIndexBypassesTheCache(t *testing.T) {
	s := start(t, "mkdir -p www/a; touch www/a/index.html", `
routes:
  - { match: { path: '~[.]html$', not: { header: { x-inside: true } } }, redirect: { path: /blog } }
  - { match: { path: /short }, filters: [cache: { ttl: 1h }, rewrite: { to: /a/ }], files: DIR/www }
  - { filters: [cache: { ttl: 1h }], files: DIR/www, pool: app }`)
	s.expect("GET /p/7", "", 200, "<backend>")
	s.expect("GET /p/7", "", 200, "hit")
	for _, path := range []string{"/a/", "/short"} {
		s.expect("GET "+path, "X-Inside: 1", 200, "<>")
		s.expect("GET "+path, "", 403, "")
	}
}

func TestTheProxyExplainsWhichFilesItWithholds(t *testing.T) {
	s := start(t, "", `
routes:
  - { match: { path: =/old/index.html }, redirect: { path: /blog } }
  - { filters: [{ basic_auth: { file: users }, unless: { path: [=/, /assets] } }], files: DIR/www }`)
	for target, want := range map[string]string{
		"/": "/index.html, it is withheld unless the request passes basic_auth", "/old/": "/old/index.html, it is withheld with 403",
		"/old": "", "/assets/": "", "/private/": "",
	} {
		lines, err := s.Withheld(t.Context(), api.CacheQuery{Listener: "web", Method: "GET", Scheme: "http", Host: "a", Target: target})
		if err != nil || len(lines) != min(1, len(want)) || !strings.Contains(strings.Join(lines, ""), want) {
			t.Errorf("%s: %q, %v; want %q", target, lines, err, want)
		}
	}
	lines, err := s.Withheld(t.Context(), api.CacheQuery{Listener: "web", Method: "POST", Scheme: "http", Host: "a", Target: "/"})
	if err != nil || len(lines) != 0 {
		t.Errorf("a POST gets no file, but: %q, %v", lines, err)
	}
}

func TestAGuardedNameWithoutAFileLeavesTheCacheOn(t *testing.T) {
	s := start(t, "mkdir -p www/a; touch www/a/index.html www/b.html www/c.js", `
routes:
  - { match: { path: '~[.]html$', not: { header: { x-inside: true } } }, redirect: { path: /blog } }
  - { filters: [cache: { ttl: 1h }], files: { folder: DIR/www, try: ["{path}.html"] }, pool: app }`)
	for _, path := range []string{"/p/7", "/p/7/", "/"} {
		s.expect("GET "+path, "", 200, "<backend>")
		s.expect("GET "+path, "", 200, "hit")
	}
	for range 2 {
		s.expect("GET /c.js", "", 200, "<>")
		for _, path := range []string{"/a/", "/b"} {
			s.expect("GET "+path, "X-Inside: 1", 200, "<>")
			s.expect("GET "+path, "", 403, "")
		}
	}
}

func TestAFileWithGuardedNamesBypassesTheCacheUntilItIsGone(t *testing.T) {
	s := start(t, "mkdir www; touch www/c.js", `
routes:
  - { match: { path: '~[.]html$' }, redirect: { path: /blog } }
  - { filters: [cache: { ttl: 1h }], files: { folder: DIR/www, try: ["{path}.html"] }, pool: app }`)
	s.expect("GET /c.js", "", 200, "uncacheable_before")
	s.expect("HEAD /c.js", "", 200, "uncacheable_before") // starts no fetch, so it sees what the GET has left
	s.sh("rm www/c.js")
	s.await("/c.js", "backend")
	s.expect("GET /c.js", "", 200, "stored")
	s.expect("POST /c.js", "", 200, "<backend>")
	s.expect("GET /c.js", "", 200, "stored")
}

func TestARequestWithABodyGetsNoFileThatHasFurtherGuards(t *testing.T) {
	s := start(t, "mkdir www; touch www/index.html",
		"routes: [{ filters: [{ basic_auth: { file: users }, when: { path: =/index.html } }], files: DIR/www }]")
	r, _ := http.NewRequest("GET", s.URL, strings.NewReader("body"))
	res, err := s.transport.RoundTrip(r)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	if res.StatusCode != 403 {
		t.Errorf("status %d, want 403", res.StatusCode)
	}
}
