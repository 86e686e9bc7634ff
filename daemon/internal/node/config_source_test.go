package node

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/internal/config"
)

// Workers receive one text, whatever format its two parts have.
func TestSettingsAndObjectsAreOneDocument(t *testing.T) {
	settings := map[string]string{
		"block": "# ours\nnode: { name: edge-1 }\n", "with objects": "---\nnode: { name: edge-1 }\nlisteners: { old: { bind: \":9\" } }\n",
		"dots": "node: { name: edge-1 }\n...\n", "braces": "{node: {name: edge-1}}\n", "nothing": "",
	}
	objects := map[string]string{
		"block":   "listeners:\n  web: { bind: \":80\", protocol: http }\nroutes: [{ respond: { status: 200 } }]\n",
		"dashes":  "---\n# the shop\nlisteners: { web: { bind: \":80\" } }\nroutes:\n  - respond: { status: 200 }\n...\n",
		"JSON":    `{"listeners": {"web": {"bind": ":80"}}, "routes": [{"respond": {"status": 200}}]}`,
		"nothing": "{}\n",
	}
	for form, a := range settings {
		for other, b := range objects {
			s := source{owner: datadir.OwnedShared, file: "lbd.yaml", settings: []byte(a), objects: []byte(b)}
			want, err := s.parse(nil, nil)
			if err != nil {
				t.Fatalf("settings %s, objects %s: %v", form, other, err)
			}
			got, err := config.Parse(s.document(), config.Options{})
			if err != nil {
				t.Errorf("settings %s, objects %s: %v\n%s", form, other, err, s.document())
				continue
			}
			if got.Node.Name != want.Node.Name || len(got.Listeners) != len(want.Listeners) || len(got.Routes) != len(want.Routes) {
				t.Errorf("settings %s, objects %s: the workers get\n%s", form, other, s.document())
			}
		}
	}
}

func TestWorkersGetNoCredentialsOfHealthChecks(t *testing.T) {
	t.Parallel()
	text := []byte("pools:\n  db: { backends: ['192.0.2.1:3306'], check: { mysql: { user: probe, password: hunter2 } } }\n")
	for _, s := range []source{{owner: datadir.OwnedFile, settings: text}, {owner: datadir.OwnedShared, settings: text, objects: text}} {
		if got := string(s.summarize().workerText); strings.Contains(got, "hunter2") || !strings.Contains(got, "probe") {
			t.Errorf("the workers get\n%s", got)
		}
	}
}

// Workers have other environments, so they must get the values.
func TestVariablesAreReplacedWhenTheFileIsRead(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "lbd.yaml")
	text := fmt.Sprintf("node: { data_dir: %s }\nlisteners: { web: { bind: \"${LBD_TEST_BIND}\" } }\nroutes: [{ respond: { status: 200 } }]\n", dir)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Load(Origin{File: file}); err == nil ||
		!strings.HasPrefix(err.Error(), file+":2:27: LB1023 variable LBD_TEST_BIND is not set") {
		t.Errorf("without the variable, the error is %v", err)
	}
	t.Setenv("LBD_TEST_BIND", "127.0.0.1:8080")
	state, err := Load(Origin{File: file})
	if err != nil {
		t.Fatal(err)
	}
	defer state.Close()
	c, err := config.Parse(state.source.document(), config.Options{})
	if err != nil || c.Listeners[0].Bind.String() != "127.0.0.1:8080" {
		t.Errorf("the workers get %v\n%s", err, state.source.document())
	}
}

func TestANodeWithADocumentStartsWithItsLastSettingsIfAVariableIsNotSet(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		l := &lab{t: t, dir: dir, file: filepath.Join(dir, "lbd.yaml"), diary: &diary{}}
		l.finder = &fakeDiscovery{diary: l.diary}
		defer l.halt()
		for _, c := range []struct{ key, more, want string }{
			{"first", "listeners: {}", "first"},
			{"second", "include: gone/*.yaml", "second"},
			{"${LBD_TEST_UNSET}", "include: gone/*.yaml", "second"},
		} {
			l.halt()
			l.command("file", nil,
				fmt.Sprintf("node: { data_dir: DIR }\ntrace: { to: \"http://otel\", headers: { key: %q } }\n%s\n", c.key, c.more))
			if failed := l.start("start"); failed != "" {
				t.Fatal(failed)
			}
			if got := l.state.Config().Trace.Headers["key"]; got != c.want || (l.state.rejected == nil) != (c.key == c.want) {
				t.Errorf("%s: the node runs with %q and reports %v", c.key, got, l.state.rejected)
			}
			l.command("adopt", nil, "")
		}
	})
}

func TestAFileWithOnlyProtectHasNoObjectsOfItsOwn(t *testing.T) {
	s := source{owner: datadir.OwnedFile, settings: []byte("log: { level: warn }\n# scrapers\nprotect: { block: [192.0.2.0/24] }\n")}
	if s.summarize().fileHasObjects {
		t.Error("the node would be a witness, and never follow the shared configuration")
	}
}
