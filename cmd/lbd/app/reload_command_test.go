package app

import (
	"bytes"
	"fmt"
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"
)

// systemctl reload runs `lbd reload`.
func TestReloadWaitsForTheVerdict(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	reload := func(environment ...string) (code int, text string) {
		cmd := s.command("reload", "-c", s.file())
		var out bytes.Buffer
		cmd.Stdout, cmd.Stderr = &out, &out
		cmd.Env = append(cmd.Env, environment...)
		cmd.Run()
		return cmd.ProcessState.ExitCode(), out.String()
	}
	if code, text := reload(); code != exitError || !strings.Contains(text, s.socket()) {
		t.Errorf("nothing runs: exit %d, %s", code, text)
	}
	c := s.start()
	for _, change := range []struct {
		more string
		code int
		says string
	}{
		{"", 0, "generation 1@test is running"},
		{"  - { match: { path: /new }, respond: { status: 204 } }", 0, "generation 2@test is running"},
		{"  - { pool: s3cret }", exitConfig, "LB1103 the pool does not exist"},
		{"  - { pool: [", exitConfig, "LB1001 "},
	} {
		s.configure(change.more)
		if code, text := reload(); code != change.code || !strings.Contains(text, change.says) || strings.Contains(text, "s3cret") {
			t.Errorf("%s: exit %d, %s; want %d and %q", change.more, code, text, change.code, change.says)
		}
	}
	s.clusterWithoutKeyFile()
	if code, text := reload(); code != exitConfig || !strings.Contains(text, "LB1501 the file cannot be read") {
		t.Errorf("cluster.key_file is missing: exit %d, %s", code, text)
	}
	// The admin socket moves with a restart only: until then a signal does it.
	s.configure("  - { match: { path: /newer }, respond: { status: 204 } }")
	s.show("", "")
	text, _ := os.ReadFile(s.file())
	os.WriteFile(s.file(), bytes.Replace(text, []byte(`http: ""`), []byte("socket: "+s.dir+"/other.sock"), 1), 0o644)
	if code, text := reload(fmt.Sprintf("MAINPID=%d", c.Process.Pid)); code != 0 || !strings.Contains(text, "sent a signal to lbd") {
		t.Errorf("the socket moves: exit %d, %s", code, text)
	}
	s.until("the new route answers", func() bool {
		r, err := http.Get(s.url() + "newer")
		if err != nil {
			return false
		}
		r.Body.Close()
		return r.StatusCode == http.StatusNoContent
	})
}

// clusterWithoutKeyFile names a key_file that does not exist. Only a restart would use it.
func (s *site) clusterWithoutKeyFile() {
	s.t.Helper()
	s.configure("")
	text, err := os.ReadFile(s.file())
	if err != nil {
		s.t.Fatal(err)
	}
	text = bytes.Replace(text, []byte("name: test,"), []byte("name: test, address: 127.0.0.1,"), 1)
	text = append(text, "cluster: { bind: 127.0.0.1:7946, key_file: /nowhere/cluster.key }\n"...)
	if err := os.WriteFile(s.file(), text, 0o644); err != nil {
		s.t.Fatal(err)
	}
}

func TestACommandThatPrecedesAStartReportsAMissingKeyFile(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.clusterWithoutKeyFile()
	for _, command := range []string{"validate", "preflight", "run"} {
		cmd := s.command(command, "-c", s.file())
		var out bytes.Buffer
		cmd.Stdout, cmd.Stderr = &out, &out
		cmd.Run()
		if code := cmd.ProcessState.ExitCode(); code != exitConfig || !strings.Contains(out.String(), "LB1501") {
			t.Errorf("lbd %s: exit %d, %s; want %d and LB1501", command, code, out.String(), exitConfig)
		}
	}
}

// The objects of the file stay in it after an adoption, and changes to them look as if
// they had an effect.
func TestAfterAnAdoptionChangesOfTheFileAreAnnouncedAsUnused(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	c := s.start()
	const unused = "configured with lbctl: changes to them in "
	validate := func() string {
		cmd := s.command("validate", "-c", s.file())
		var out bytes.Buffer
		cmd.Stdout, cmd.Stderr = &out, &out
		if err := cmd.Run(); err != nil {
			t.Errorf("validate: %v", err)
		}
		return out.String()
	}
	if text := validate(); strings.Contains(text, unused) {
		t.Errorf("before the adoption it says %s", text)
	}
	if err := s.order("POST", "/v1/config/adopt", ""); err != nil {
		t.Fatal(err)
	}
	s.until("the event says so", func() bool {
		return strings.Contains(s.out.String(), "adopt by uid") && strings.Contains(s.out.String(), unused)
	})
	if text := validate(); !strings.Contains(text, unused+s.file()) {
		t.Errorf("after the adoption validate says %s", text)
	}
	c.Process.Signal(syscall.SIGHUP)
	s.until("the log says so after a signal", func() bool {
		return strings.Contains(s.out.String(), "reload: listeners, routes, pools and services are "+unused)
	})
}
