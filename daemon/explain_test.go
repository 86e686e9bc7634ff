package daemon_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func TestValidateAndExplainShowAWayAroundAGuardWithoutADaemon(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"office.lst": "10.0.0.0/8\n",
		"bad.yaml":   "routes: [{ pool: none }]\n",
		"lbd.yaml": `listeners: { web: { bind: ":80" }, db: { bind: ":993", protocol: tls, pool: app, tls: { certificates: { cert: absent, key: absent } } } }
routes:
  - { match: { path: '~\.png$' }, pool: app }
  - { match: { path: /admin, not: { client: { file: office.lst } } }, respond: { status: 403 } }
  - pool: app
pools: { app: { backends: "10.0.0.1:80" } }
`} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range []struct {
		command, want string
		code          int
	}{
		{"lbd validate --skip-missing -c lbd.yaml",
			`lbd.yaml:4:5: note: GET http://any.example/admin/x.png reaches pool "app" by the route on line 3`, 0},
		{"lbctl explain -c lbd.yaml http://any.example/admin/x.png", "route 1 (line 3): pool app\n", 0},
		{"lbctl explain -c lbd.yaml http://any.example/admin", "respond 403\n", 0},
		{"lbctl explain -c lbd.yaml http://any.example/admin --from 10.1.1.1:1 -o json", `"pool": "app"`, 0},
		{"lbctl explain -c lbd.yaml tls://any.example:993", "forwards the connection: pool app\n", 0},
		{"lbctl explain -c lbd.yaml http://any.example/ --listener none", `there is no listener "none"`, 2},
		{"lbctl explain -c lbd.yaml 10.0.0.1:1 10.0.0.2:80", "-c needs a URL", 2},
		{"lbctl explain -c bad.yaml http://any.example/", "bad.yaml:1:", 3},
	} {
		words := strings.Fields(c.command)
		run := exec.Command(testenv.Binary(t, words[0]), words[1:]...)
		run.Dir, run.Env = dir, []string{"LBCTL_ADDR=" + dir + "/absent"}
		out, _ := run.CombinedOutput()
		if !strings.Contains(string(out), c.want) || run.ProcessState.ExitCode() != c.code {
			t.Errorf("%s: exit code %d, want %d and %q:\n%s", c.command, run.ProcessState.ExitCode(), c.code, c.want, out)
		}
	}
}
