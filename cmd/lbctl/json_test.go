package main

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/admin/admintest"
)

// compareOutput compares the output of a command with its file in testdata/json. UPDATE=1 writes
// the file.
func compareOutput(t *testing.T, name string, got []byte) {
	t.Helper()
	file := filepath.Join("testdata", "json", strings.NewReplacer(" ", "_", "/", "-", ":", "-").Replace(name)+".json")
	if os.Getenv("UPDATE") != "" {
		if err := os.WriteFile(file, got, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if want, err := os.ReadFile(file); err != nil || !bytes.Equal(got, want) {
		t.Errorf("%s is another one than %s: %v\n%s", name, file, err, got)
	}
}

// The output of -o json matches the published schema and the recorded output for every
// command, because scripts depend on it.
func TestJSONMatchesItsSchema(t *testing.T) {
	now = func() time.Time { return long.Add(3 * time.Hour) }
	t.Cleanup(func() { now = time.Now })
	n := newFakeNode("shared")
	path := filepath.Join(t.TempDir(), "lbd.sock")
	stop, err := serve(path, n)
	if err != nil {
		t.Fatal(err)
	}
	defer stop()
	document := filepath.Join("testdata", "document.yaml")
	covered := map[string]bool{}
	var ran []string
	for _, c := range []struct {
		schema string
		args   []string
	}{
		{"status", []string{"status"}},
		{"listeners", []string{"listener", "list"}},
		{"routes", []string{"route", "list"}},
		{"pools", []string{"pool", "list"}},
		{"services", []string{"service", "list"}},
		{"nodes", []string{"node", "list"}},
		{"backends", []string{"backend", "list"}},
		{"certificates", []string{"cert", "list"}},
		{"connections", []string{"connection", "list"}},
		{"connections", []string{"connection", "close", "--client", "198.51.100.7"}},
		{"failures", []string{"why"}},
		{"failures", []string{"why", "listener", "web"}},
		{"failures", []string{"why", "route", "1"}},
		{"clients", []string{"top", "clients"}},
		{"bans", []string{"ban", "list"}},
		{"ban", []string{"ban", "add", "203.0.113.0/24"}},
		{"ban", []string{"ban", "remove", "203.0.113.0/24"}},
		{"backend-explanation", []string{"why", "backend", "app/10.0.1.1:8080"}},
		{"traffic", []string{"top", "--count", "1", "--every", "50ms"}},
		{"traffic", []string{"top", "routes", "--count", "1", "--every", "50ms"}},
		{"traffic", []string{"top", "hosts", "--count", "1", "--every", "50ms"}},
		{"explanation", []string{"explain", "http://shop.example/"}},
		{"explanation", []string{"explain", "tcp", "198.51.100.7:40000", "192.0.2.10:80"}},
		{"events", []string{"events"}},
		{"history", []string{"config", "history"}},
		{"document", []string{"config", "show"}},
		{"applied", []string{"config", "apply", "-f", document, "--confirm", "60s"}},
		{"applied", []string{"config", "diff", "-f", document}},
		{"applied", []string{"config", "reload"}},
		{"applied", []string{"backend", "remove", "app/10.0.1.1:8080"}},
		{"backend-override", []string{"backend", "drain", "app/10.0.1.1:8080"}},
		{"backend-override", []string{"backend", "set", "app/10.0.1.1:8080", "--override-weight", "3"}},
		{"drain", []string{"node", "drain"}},
		{"drain", []string{"node", "undrain"}},
		{"drain", []string{"listener", "drain", "web"}},
		{"leave", []string{"node", "leave"}},
		{"upgrade", []string{"upgrade"}},
		{"cache", []string{"cache"}},
		{"cache-objects", []string{"cache", "show", "http://shop.example/logo.svg"}},
		{"cache-explanation", []string{"cache", "why", "http://shop.example/logo.svg"}},
		{"cache-purge", []string{"cache", "purge", "--tag", "news"}},
		{"cache-warm", []string{"cache", "warm", "shop.example"}},
		{"findings", []string{"doctor", "-c", document}},
		{"version", []string{"version"}},
		{"key", []string{"cluster", "key", "new"}},
		{"password", []string{"password"}},
		{"service", []string{"service", "show", "dns"}},
		{"workers", []string{"worker", "list"}},
		{"crashes", []string{"worker", "crashes"}},
		{"crash", []string{"worker", "crashes", "4710"}},
		{"recovery", []string{"cluster", "recover"}},
		{"key-rings", []string{"cluster", "key", "list"}},
		{"key-change", []string{"cluster", "key", "add", "-f", document}},
		{"key-change", []string{"cluster", "key", "use", "4e5f6071", "--force"}},
		{"key-change", []string{"cluster", "key", "remove", "0a1b2c3d"}},
		{"applied", []string{"config", "confirm"}},
		{"applied", []string{"config", "put", document}},
		{"applied", []string{"config", "adopt"}},
		{"applied", []string{"config", "rollback", "41@edge-1"}},
		{"applied", []string{"backend", "add", "app/10.0.1.3:8080"}},
		{"applied", []string{"backend", "set", "app/10.0.1.1:8080", "--weight", "3"}},
		{"applied", []string{"config", "release", "--discard"}},
		{"backend-override", []string{"backend", "undrain", "app/10.0.1.1:8080"}},
		{"backend-override", []string{"backend", "disable", "app/10.0.1.1:8080"}},
		{"drain", []string{"listener", "undrain", "web"}},
		{"drain", []string{"worker", "drain", "1.0"}},
		{"worker-drain", []string{"worker", "drain", "1.0", "--wait"}},
		{"drain", []string{"worker", "undrain", "1.0"}},
		{"backup", []string{"cluster", "backup", filepath.Join(t.TempDir(), "new"), "--passphrase-file", "-"}},
		{"applied", []string{"cluster", "restore", "testdata/edge.backup", "--passphrase-file", "-"}}, // a backup in the first format
		{"certificates", []string{"cert", "explain", "blog.example"}},
		{"canaries", []string{"canary", "list"}},
		{"canary-command", []string{"canary", "pause", "next"}},
		{"canary-command", []string{"canary", "resume", "next"}},
		{"canary-command", []string{"canary", "promote", "next"}},
		{"canary-command", []string{"canary", "rollback", "next"}},
		{"canary-command", []string{"canary", "restart", "next"}},
		{"certificate-renewal", []string{"cert", "renew", "blog.example"}},
	} {
		covered[c.schema] = true
		name := strings.Join(c.args, " ")
		ran = append(ran, name)
		var out, errs bytes.Buffer
		if code := run(t.Context(), append(c.args, "--addr", path, "-o", "json"), strings.NewReader("secret\n"),
			&out, &errs); code != exitOK && code != exitDiffers && c.schema != "findings" && c.schema != "cache-warm" {
			t.Errorf("%s: exit %d: %s", name, code, &errs)
			continue
		}
		text, ok := admin.Schema(c.schema, ownOutputs)
		if !ok {
			t.Errorf("there is no schema %s", c.schema)
			continue
		}
		var schema map[string]any
		if err := json.Unmarshal(text, &schema); err != nil {
			t.Fatal(err)
		}
		for _, e := range admintest.Conforms(schema, schema, out.Bytes()) {
			t.Errorf("%s: %s", name, e)
		}
		// The output of these commands depends on the host or the build, or differs on every run.
		if !slices.Contains([]string{"findings", "version", "key", "password", "cache-warm", "backup"}, c.schema) {
			compareOutput(t, name, out.Bytes())
		}
	}
	covered["event"] = true // a line of events --watch: an element of events
	for _, name := range results((&ctl{}).root()) {
		if !slices.ContainsFunc(ran, func(args string) bool { return strings.HasPrefix(args+" ", name+" ") }) {
			t.Errorf("what lbctl %s -o json prints has no schema here", name)
		}
	}
	for _, name := range slices.Concat(admin.OutputNames(), keysOf(ownOutputs)) {
		if !covered[name] {
			t.Errorf("no command of this test prints %s", name)
		}
	}
}

// results are the commands that print a result of their own.
func results(cmd *cobra.Command) (names []string) {
	for _, sub := range cmd.Commands() {
		names = append(names, results(sub)...)
	}
	withoutJSON := []string{"schema", "capture", "worker profile", "node ready"} // they write a file, or only set the exit code
	if name := strings.TrimPrefix(cmd.CommandPath(), "lbctl "); !cmd.HasSubCommands() && !cmd.Hidden &&
		!slices.Contains(withoutJSON, name) {
		names = append(names, name)
	}
	return names
}

func keysOf(m map[string]any) []string {
	var all []string
	for k := range m {
		all = append(all, k)
	}
	return all
}
