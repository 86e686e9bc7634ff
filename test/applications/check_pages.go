package main

import (
	"errors"
	"os"
	"path/filepath"
)

var pages = check{
	name: "error and maintenance pages",
	rows: []string{"requests of the office while maintenance begins", "maintenance pages for other clients",
		"error pages while the backend is down"},
	config: `
#maintenance  - { match: { not: { client: 127.0.0.1/32 } }, filters: [error_page: { file: "{files}/sorry.html" }], respond: { status: 503 } }
  - { filters: [error_page: { file: "{files}/sorry.html" }], pool: app }
pools: { app: { backends: ["{origin}"] } }`,
	run: runPages,
}

func runPages(t *setup) ([]result, error) {
	const page = "<h1>Sorry</h1>"
	backend, other := t.backend(""), clientAt("127.0.0.2")
	defer other.CloseIdleConnections()
	if err := errors.Join(os.WriteFile(filepath.Join(t.dir, "sorry.html"), []byte(page), 0o644),
		t.start(1, addressOf(backend), "")); err != nil {
		return nil, err
	}
	browser := map[string][]string{"Accept": {"text/html"}}
	office, err := during(func() error { return t.reload("#maintenance", "") }, func(int) error { return t.get(browser).is(200, "") })
	others := round(visitors, func(int) error { return get(other, t.nodes[0].Addr, browser).is(503, page) })
	backend.Close()
	down := round(visitors, func(int) error {
		r := t.get(browser)
		return r.is(max(r.status, 502), page) // 502 or 503
	})
	return []result{office, others, down}, err
}
