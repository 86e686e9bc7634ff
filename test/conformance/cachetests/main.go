// Command cachetests runs the public test suite for HTTP caches
// (github.com/http-tests/cache-tests) on lbd with the filter cache, or on a peer. It
// needs node, npm and git, and downloads the suite once.
//
//	make e2e SUITE=cache-tests
//	make e2e SUITE=cache-tests ARGS="-peer nginx"
//	make e2e SUITE=cache-tests ARGS="-only freshness-max-age"
package main

import (
	"bytes"
	_ "embed"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// The targets for lbd. The rest of the required tests wants a response with a
// malformed Transfer-Encoding to be served, and one with Set-Cookie or the status 400 to
// be shared.
const (
	wantRequired = 157
	wantOptimal  = 94
)

func main() {
	peer := flag.String("peer", "lbd", "the cache: lbd, nginx, haproxy or varnish")
	only := flag.String("only", "", "the one test to run, with every message")
	folder := flag.String("dir", "bin/cache-tests", "where the suite is installed")
	source := flag.String("source", "https://github.com/http-tests/cache-tests.git", "the suite's git repository")
	flag.Parse()
	rig.EndOnInterrupt()
	if err := run(*peer, *only, *folder, *source); err != nil {
		fmt.Fprintln(os.Stderr, "cachetests:", err)
		os.Exit(1)
	}
}

func run(peer, only, folder, source string) error {
	proxy, ok := peers[peer]
	if !ok {
		return fmt.Errorf("no peer is named %q: use lbd, nginx, haproxy or varnish", peer)
	}
	suite, err := install(folder, source)
	if err != nil {
		return fmt.Errorf("install the suite in %s: %w", folder, err)
	}
	tests, err := testProxy(suite, &proxy, only)
	if err != nil || only != "" {
		return err
	}
	score := count(tests)
	score.print(peer)
	if peer == "lbd" && !score.good() {
		return fmt.Errorf("the target is %d required tests, none failed, and %d optimal ones", wantRequired, wantOptimal)
	}
	return nil
}

// testProxy runs the suite with a proxy between its client and its server.
func testProxy(suite string, proxy *rig.Proxy, only string) ([]result, error) {
	origin, stop, err := serveOrigin(suite)
	if err != nil {
		return nil, fmt.Errorf("start the origin of the suite: %w", err)
	}
	defer stop()
	cache, err := proxy.Start(origin)
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", proxy.Name, err)
	}
	defer cache.Stop()
	return test(suite, "http://"+cache.Addr, only)
}

// result is what report.mjs prints for each test.
type result struct{ ID, Kind, Verdict, Message string }

//go:embed report.mjs
var report []byte

// test runs the suite, which takes about 80 s.
func test(suite, base, only string) (tests []result, err error) {
	script := filepath.Join(filepath.Dir(suite), "report.mjs")
	if err := os.WriteFile(script, report, 0o644); err != nil {
		return nil, err
	}
	c := exec.Command("node", "--no-warnings", script, suite, base, only)
	var output bytes.Buffer
	c.Stdout, c.Stderr = &output, os.Stderr
	if only != "" {
		c.Stdout = io.MultiWriter(&output, os.Stdout)
	}
	deadline := time.AfterFunc(10*time.Minute, func() { c.Process.Kill() })
	defer deadline.Stop()
	if err := c.Run(); err != nil {
		return nil, fmt.Errorf("run the tests: %w\n%s", err, output.Bytes())
	}
	lines := bytes.Split(bytes.TrimSpace(output.Bytes()), []byte("\n"))
	if err := json.Unmarshal(lines[len(lines)-1], &tests); err != nil || len(tests) == 0 {
		return nil, errors.Join(errors.New("the suite reported no tests"), err)
	}
	return tests, nil
}

// score counts the tests that a cache must, or would best, pass.
type score struct {
	required, requiredOf, failed int
	optimal, optimalOf           int
}

func (s score) good() bool {
	return s.required >= wantRequired && s.failed == 0 && s.optimal >= wantOptimal
}

// print prints a table for bench/README.md.
func (s score) print(cache string) {
	fmt.Printf("\n| cache | required tests passed | failed | optimal tests passed |\n|---|---|---|---|\n| %s | %d of %d | %d | %d of %d |\n",
		cache, s.required, s.requiredOf, s.failed, s.optimal, s.optimalOf)
}

// count prints each test that did not pass.
func count(tests []result) (s score) {
	for _, t := range tests {
		passed := t.Verdict == "pass"
		switch t.Kind {
		case "required":
			s.requiredOf++
			s.required += one(passed)
			s.failed += one(t.Verdict == "fail")
		case "optimal":
			s.optimalOf++
			s.optimal += one(passed)
		default: // check: a question, neither right nor wrong
			continue
		}
		if !passed {
			fmt.Printf("%-8s  %-15s  %s: %s\n", t.Kind, t.Verdict, t.ID, t.Message)
		}
	}
	return s
}

func one(b bool) int {
	if b {
		return 1
	}
	return 0
}
