package main

import (
	"context"
	"errors"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
)

// greedyNode asks for the same files, whatever the text.
type greedyNode struct {
	*fakeNode
	asks api.NamedFiles
}

func (n greedyNode) NamedFiles(context.Context, api.Draft) (api.NamedFiles, error) {
	return n.asks, nil
}

func TestANodeGetsOnlyTheFilesThatTheTextNames(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("PAGE", "page")
	const text = `# comment
cluster: { key_file: setting }
routes:
  - { name: &list alias, match: { path: path }, respond: { file: "${PAGE}" } }
  - { match: { client: [{ file: *list }] }, respond: { file: elsewhere } }
  - filters: [{ own: { users: filter, prefix: home/ }, unless: { path: condition } }]
`
	names := []string{"alias", "filter", "page", "absent", "comment", "setting", "path", "condition", "home/elsewhere", "site.yaml"}
	for _, name := range names {
		if err := errors.Join(os.MkdirAll(filepath.Dir(name), 0o700), os.WriteFile(name, []byte(text), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	stop, err := serve("lbd.sock",
		greedyNode{newFakeNode("file"), api.NamedFiles{Names: append(names, "elsewhere", "home/"), Directory: "home"}})
	if err != nil {
		t.Fatal(err)
	}
	defer stop()
	c, cmd := &ctl{address: "ssh://edge-1", remote: admin.Dial("lbd.sock"), errs: io.Discard}, new(cobra.Command)
	cmd.SetContext(t.Context())
	d, _, err := c.readDraft(cmd, "site.yaml")
	if got := slices.Sorted(maps.Keys(d.Files)); err != nil || !slices.Equal(got, names[:3]) {
		t.Errorf("lbctl sends %v (%v), want %v", got, err, names[:3])
	}
}

func TestASharedFileWhosePathCannotBeResolvedFailsTheCommand(t *testing.T) {
	t.Chdir(t.TempDir())
	stop, err := serve("lbd.sock", greedyNode{newFakeNode("file"), api.NamedFiles{Names: []string{"/secrets/users"}, Shared: true}})
	if err != nil {
		t.Fatal(err)
	}
	defer stop()
	text := strings.NewReader(`routes: [{ filters: [basic_auth: { file: "${LBD_TEST_UNSET}/users" }] }]`)
	var errs strings.Builder
	code := run(t.Context(), []string{"--addr", "lbd.sock", "config", "apply", "-f", "-"}, text, io.Discard, &errs)
	if code != exitError || !strings.Contains(errs.String(), "variable LBD_TEST_UNSET") {
		t.Errorf("lbctl exits with %d: %s", code, &errs)
	}
}
