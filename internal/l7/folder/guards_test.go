package folder_test

import "testing"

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
