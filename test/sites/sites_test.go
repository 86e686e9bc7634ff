package main

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/certfile"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/filter"
	l7proxy "github.com/cirque-lb/lb/internal/l7/proxy"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/testing/certtest"
)

const examples = "../../examples/sites/"

func read(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func exampleNames(t *testing.T) (names []string) {
	files, _ := filepath.Glob(examples + "*.yaml")
	for _, file := range files {
		names = append(names, filepath.Base(file))
	}
	if len(names) == 0 {
		t.Fatal("found no examples")
	}
	return names
}

func TestEachSiteIsValidWithoutNotes(t *testing.T) {
	dir := t.TempDir()
	if err := writeFiles(dir, certtest.New("sites")); err != nil {
		t.Fatal(err)
	}
	files := config.FileOptions{Filters: stock.Check(filter.All), Read: func(name string) ([]byte, error) {
		switch {
		case certfile.IsName(name):
			return certfile.List(name)
		case name == config.SystemCAs:
			name = dir + "/ca.pem"
		}
		return os.ReadFile(name)
	}}
	variable := func(name string) (string, bool) { return "secret", name == "CDN_TOKEN" }
	for _, name := range exampleNames(t) {
		text, err := config.Expand(name, []byte(withFilesIn(dir, read(t, examples+name))), variable)
		if err != nil {
			t.Fatal(err)
		}
		var notes config.Errors
		c, err := config.Parse(text, config.Options{File: name, Filters: files.Filters, Notes: &notes})
		if err != nil {
			t.Fatal(err)
		}
		contents, unread := c.ReadFiles(files)
		bypasses, err := l7proxy.Bypasses(c, contents, filter.All)
		notes = append(notes, bypasses...)
		if unread != nil || err != nil || len(notes) > 0 {
			t.Errorf("%s: %v\n%v", name, errors.Join(unread, err), notes)
		}
	}
}

func TestTheTableAgreesWithTheFiles(t *testing.T) {
	page := read(t, examples+"README.md")
	rows := regexp.MustCompile(`(?m)^\| (.+?) \| .+ \| \[(\S+)\]\((\S+)\) \| (.*?) ?\|$`).FindAllStringSubmatch(page, -1)
	var listed []string
	differing := 0
	for _, row := range rows {
		application, name, link, lost := row[1], row[2], row[3], row[4]
		listed = append(listed, name)
		head, _, _ := strings.Cut(read(t, examples+link), "\nlisteners:")
		_, stated, differs := strings.Cut(head, "\n# Differs: ")
		if name != link || !strings.HasPrefix(head, "# "+application) || strings.TrimSuffix(stated, ".") != lost {
			t.Errorf("the row %q does not fit the comment of its file:\n%s", row[0], head)
		}
		if differs {
			differing++
		}
	}
	slices.Sort(listed)
	if !slices.Equal(listed, exampleNames(t)) {
		t.Errorf("the table has %v, and the directory %v", listed, exampleNames(t))
	}
	_, rest, _ := strings.Cut(page, "\n## Sites that cannot move\n")
	rest, _, _ = strings.Cut(rest, "\n## ")
	blocked := strings.Count(rest, "\n| ") - 1 - strings.Count(rest, "| serves files")
	claim := fmt.Sprintf("%d of the %d that serve no files can move, %d of them", len(rows), len(rows)+blocked, differing)
	if !strings.Contains(page, claim) {
		t.Errorf("the page lacks %q", claim)
	}
}

func TestThePageHasEachDifferenceThatTheSuiteAccepts(t *testing.T) {
	page := read(t, examples+"README.md")
	for _, h := range harmless {
		if !strings.Contains(page, "- "+h.text+"\n") {
			t.Errorf("the page lacks %q", h.text)
		}
	}
	for _, s := range sites {
		requests, err := readRequests("cases/" + s.name + ".requests")
		if err != nil || !strings.Contains(read(t, examples+s.name+".yaml"), s.fault[0]) {
			t.Errorf("%s: error %v, or no %q for the planted fault", s.name, err, s.fault[0])
		}
		for _, r := range requests {
			if r.documentedDifference != "" && !strings.Contains(page, "`"+r.method+" "+r.target+"`") {
				t.Errorf("%s: the page lacks %s %s", r.place, r.method, r.target)
			}
		}
	}
}

func TestTheComparisonFindsAChangeOfEachPart(t *testing.T) {
	peer := result{"backend": "app1", "method": "GET", "target": "/a%2Fb", "request host": "a", "request x-forwarded-for": "192.0.2.1",
		"request x-empty": "", "request x-request-id": strings.Repeat("a", 32), "request body": "0 bytes", "same backend": "true",
		"status": "302", "response location": "/", "response set-cookie": "a=b", "response body": "text"}
	requests := []request{{outcome: "app"}}
	own := maps.Clone(peer)
	own["backend"], own["response server"], own["request x-forwarded-host"] = "app2", "lbd", "a"
	if v := judge(requests, []result{peer}, []result{own}); v.equal != 1 {
		t.Errorf("harmless differences: %v", v.failures)
	}
	for _, key := range append(slices.Collect(maps.Keys(peer)), "request x-more", "response x-more") {
		changed, missing := maps.Clone(own), maps.Clone(own)
		changed[key] = "other"
		delete(missing, key)
		for _, got := range []result{changed, missing} {
			if !maps.Equal(got, own) && judge(requests, []result{peer}, []result{got}).equal != 0 {
				t.Errorf("missed that %s is %s", key, cmp.Or(got[key], "absent"))
			}
		}
	}
	if broken := []result{{"status": "502"}}; judge(requests, broken, broken).equal != 0 {
		t.Error("two broken proxies count as equal")
	}
}
