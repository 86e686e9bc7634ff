package config

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// Forms of pools after their key, and of certificates after their dash.
var (
	validPools = []string{
		" { backends: [] }", "\n  backends:\n  - 10.0.0.1:80\n\n# comment", " { tls: { ca: ca.pem, cert: c, key: k }, backends: [] }",
		"\n  tls: {}\n  backends: []", "\n  backends: []\n  check:\n    tcp: true\n    send: |+\n      certificates:\n",
		" { balance: maglev, hash: { header: x_y }, backends: [] }", " { discover: { docker: { label: a } } }", " {\n  backends: []\n }",
	}
	oddPools = []string{"", " { backend: [] }", " { backends: [", " \"a", " b\"", " &name { backends: [] }",
		" *name", "\n\tbackends: []", " |\nx"}
	validCertificates = []string{"{ cert: a, key: b }", "cert: c\n  key: d # note", "\n  acme: [A.example]", "{ acme: [\"*.b.example\"] }"}
	oddCertificates   = []string{"", "cert: a", "{ cert: \"a", "b\", key: c }", "cert: a\nkey: b"}
)

// describePieces writes all that users of pools and certificates can observe.
func describePieces(c *Config, err error) string {
	if err != nil {
		return err.Error()
	}
	text, _ := json.Marshal([]any{c.Pools, c.Listeners})
	return string(text) + describeRoutes(c, nil)
}

// drawEntries changes a list of entries, and returns its text, which may have an odd entry.
func drawEntries(t *rapid.T, entries *[]string, indent string, head func() string, valid, odd []string) string {
	insert := func(list, forms []string) []string {
		return slices.Insert(slices.Clone(list), rapid.IntRange(0, len(list)).Draw(t, "at"), head()+
			rapid.SampledFrom(forms).Draw(t, "form"))
	}
	for range rapid.IntRange(1, 3).Draw(t, "added") {
		*entries = insert(*entries, valid)
	}
	written := *entries
	switch rapid.IntRange(0, 15).Draw(t, "odd") {
	case 13:
		written = insert(written, odd)
	case 14:
		written = insert(insert(written, odd), odd)
	case 15:
		written = slices.Insert(slices.Clone(written), len(written)/2, written[len(written)/2])
	}
	return strings.ReplaceAll("\n"+strings.Join(written, "\n"), "\n", "\n"+indent)
}

// The model gives the whole document to the YAML parser, and has no previous configuration.
func TestSharedPiecesEqualThoseOfTheWholeDocument(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var pools, certificates []string
		var previous *Config
		names := 0
		name := func() string { names++; return fmt.Sprintf("p%d:", names) }
		usually := func(text string) string { return rapid.SampledFrom([]string{text, text, text, ""}).Draw(t, "setting") }
		for range 6 {
			text := []byte(strings.Join(rapid.Permutation([]string{
				"pools:" + drawEntries(t, &pools, "  ", name, validPools, oddPools),
				"listeners:\n  web:\n    tls:\n      certificates:" + drawEntries(t, &certificates, "      ", func() string { return "- " },
					validCertificates, oddCertificates) + "\n    protocol: https\n    bind: \":1\"",
				"routes:\n- respond: { status: 200 }", usually("proxy_headers: { underscores: true }"),
				usually("acme: { dns: { exec: x } }"),
				usually("fastpath: { interfaces: [eth0] }\nservices: { s: { bind: \"192.0.2.1:53\", protocol: udp, pool: p1 } }"),
			}).Draw(t, "order"), "\n") + "\n")
			model := newParse(Options{Host: &Host{Name: "n"}})
			model.open = open
			model.readFiles(parts("", text), func(string) section { return readIt })
			want, before := describePieces(model.finish()), ""
			if previous != nil {
				before = describePieces(previous, nil)
			}
			c, err := Parse(text, Options{Host: model.options.Host, Previous: previous})
			if got := describePieces(c, err); got != want {
				t.Fatalf("%s\ngot\n%s\nwant\n%s", text, got, want)
			}
			if previous != nil && describePieces(previous, nil) != before {
				t.Fatalf("%s\nchanged the previous configuration", text)
			}
			if err == nil {
				previous = c
			}
		}
	})
}

func TestAnEditOfAPoolReadsNoOtherPoolOrCertificate(t *testing.T) {
	const n = 2000
	var pools, certificates strings.Builder
	for i := range n {
		fmt.Fprintf(&pools, "  p%d:\n    backends: [\"10.0.0.1:80\"]\n", i)
		fmt.Fprintf(&certificates, "      - { cert: %[1]d.pem, key: %[1]d.key }\n", i)
	}
	text := []byte("pools:\n" + pools.String() +
		"listeners:\n  web:\n    bind: \":1\"\n    protocol: https\n    tls:\n      certificates:\n" + certificates.String())
	var previous *Config
	var err error
	whole := allocations(func() { previous, err = Parse(text, Options{}) })
	if err != nil {
		t.Fatal(err)
	}
	edit := allocations(func() {
		if text, err = AddBackend(Objects(text), "p77", Backend{Address: "10.0.0.2:80", Weight: 1}); err != nil {
			t.Fatal(err)
		}
		c, err := Parse(text, Options{Previous: previous})
		if err != nil || len(c.Pools[77].Backends) != 2 || len(Diff(previous, c)) != 1 || !c.NamesFilesLike(previous) {
			t.Fatalf("the edit has another result: %v", err)
		}
	})
	if edit > whole/10 {
		t.Errorf("%d allocations for an edit, and %d for the whole document", edit, whole)
	}
}
