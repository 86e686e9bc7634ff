package main

import (
	"testing"
	"time"
)

func TestChangesOfTheBuildHaveItsVersionAndDate(t *testing.T) {
	r := release{version: "0.2.0~git20270115.abc", time: time.Date(2027, 1, 15, 9, 0, 0, 0, time.UTC)}
	all, err := r.changes("# Changelog\n\n## 0.2.0 - Unreleased\n\n- a change\n  in two lines\n- another\n\n## 0.1.0 - 2026-12-30\n\n- the first\n")
	if err != nil {
		t.Fatal(err)
	}
	if len(all) != 2 || len(all[0].Changes) != 2 || len(all[1].Changes) != 1 {
		t.Fatalf("got %+v", all)
	}
	if one := all[0]; one.Semver != r.version || !one.Date.Equal(r.time) || one.Changes[0].Note != "a change in two lines" {
		t.Errorf("this build: %+v, %+v", one, one.Changes[0])
	}
	if one := all[1]; one.Semver != "0.1.0" || one.Date.Format(time.DateOnly) != "2026-12-30" {
		t.Errorf("the last release: %+v", one)
	}
	if _, err := r.changes("\n## 0.2.0 - soon\n\n- a change\n"); err == nil {
		t.Error("a heading without a date is accepted")
	}
}

func TestLinksOfInstalledGuidesLeadToExistingFiles(t *testing.T) {
	r := release{commit: "abc"}
	installed := map[string]bool{"docs/guides/cluster.md": true, "docs/reference/config.md": true, "docs/STYLE.md": false}
	for _, c := range []struct{ file, link, want string }{
		{"docs/guides/install.md", "cluster.md", "cluster.md"},
		{"docs/reference/lbd.md", "../guides/cluster.md", "../guides/cluster.md"},
		{"docs/guides/install.md", "../../examples/http.yaml", "/usr/share/lbd/examples/http.yaml"},
		{"docs/guides/install.md", "../../reason.go", repository + "/blob/abc/reason.go"},
		{"docs/README.md", "STYLE.md", repository + "/blob/abc/docs/STYLE.md"},
	} {
		if got := r.target(c.file, c.link, installed); got != c.want {
			t.Errorf("%s links to %s: got %s, want %s", c.file, c.link, got, c.want)
		}
	}
}
