package programs_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/programtest"
	"github.com/cirque-lb/lb/internal/testing/rig"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

var fenced = regexp.MustCompile("(?s)```(\\w+)\n(.*?)```")

// testTutorial follows the tutorial on free ports. Its commands download modules, which the hosts of the other pages cannot.
func testTutorial(t *testing.T, site *programtest.Site) {
	testenv.NeedPrograms(t, "python3", "curl")
	if os.Getuid() != 0 && unix.Access("/run/lbd/lbd.sock", unix.W_OK) == nil {
		t.Skip("the tutorial's lbctl would upgrade this host's lbd")
	}
	root, err := filepath.Abs("../..")
	must(t, err)
	home, err := site.NewHome()
	must(t, err)
	front, back := fmt.Sprint(porttest.Free(t)), fmt.Sprint(porttest.Free(t))
	dir, env := home, append(os.Environ(), "CIRQUE="+root, "XDG_RUNTIME_DIR="+home, "XDG_STATE_HOME="+home+"/state")
	shell := func(script string) *exec.Cmd {
		c := exec.Command("sh", "-ec", "umask 022\n"+script)
		c.Dir, c.Env = dir, env
		return c
	}
	output := func(c *exec.Cmd) string {
		out, err := c.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s\n%s", c, err, out, rig.LogTail(dir+"/edge.log"))
		}
		return string(out)
	}
	page := strings.NewReplacer("8080", front, "9001", back).Replace(read(t, "docs/tutorials/go-proxy.md"))
	for _, block := range fenced.FindAllStringSubmatch(page, -1) {
		switch language, text := block[1], block[2]; {
		case language == "go":
			dir += "/edge"
			must(t, os.WriteFile(dir+"/main.go", []byte(text), 0o644))
			output(shell("chown --reference=.. ."))
		case language == "console":
			for _, step := range strings.Split("\n"+text, "\n$ ")[1:] {
				command, want, _ := strings.Cut(step, "\n")
				if got := output(programtest.Unprivileged(shell(command), dir)); strings.TrimSpace(got) != strings.TrimSpace(want) {
					t.Errorf("%s: got %q, want %q", command, got, want)
				}
			}
		case strings.HasSuffix(text, "&\n"):
			for i, command := range strings.Split(strings.TrimSuffix(text, "&\n"), "&\n") {
				server, err := rig.StartDaemon(programtest.Unprivileged(shell(command), dir), "")
				must(t, err)
				defer server.Kill()
				must(t, rig.Until(t.Context(), time.Minute, func() error {
					return exec.Command("curl", "-m9", "127.0.0.1:"+[]string{back, front}[i]).Run()
				}))
			}
		case strings.HasPrefix(text, "./lbctl"):
			output(programtest.Unprivileged(shell(text), dir))
		default:
			output(shell(text))
		}
	}
	must(t, os.WriteFile(dir+"/main.go", []byte(programOfTheREADME(t)), 0o644))
	output(shell("LBD_COMMAND=validate go run ."))
}

func TestTheModulesPageHasTheProgramOfTheREADME(t *testing.T) {
	page := regexp.MustCompile(`(?m)^//\t?`).ReplaceAllString(read(t, "doc.go"), "")
	if !strings.Contains(page, programOfTheREADME(t)) {
		t.Error("doc.go has another program, which no test builds")
	}
}

func programOfTheREADME(t *testing.T) string {
	for _, block := range fenced.FindAllStringSubmatch(read(t, "README.md"), -1) {
		if block[1] == "go" {
			return block[2]
		}
	}
	t.Fatal("the README has no program")
	return ""
}

func read(t *testing.T, file string) string {
	text, err := os.ReadFile("../../" + file)
	must(t, err)
	return string(text)
}
