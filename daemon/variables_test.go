package daemon

import (
	"bytes"
	"context"
	"encoding/json"
	"math/rand/v2"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func (s *site) setVariables(lines string) (file string) {
	s.t.Helper()
	file = filepath.Join(s.dir, "variables")
	if err := os.WriteFile(file, []byte(lines), 0o600); err != nil {
		s.t.Fatal(err)
	}
	return file
}

func TestANodeThatLacksAVariableNamesItUntilItCanFetchTheNewerConfiguration(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	objects := func(variable string) string {
		return "listeners: { web: { bind: \":8080\" } }\nroutes: [{ respond: { body: \"${" + variable + "}\" } }]\n"
	}
	r, key := newRack(t, 0, rand.New(rand.NewPCG(1, 0)))
	one, two := r.newHost(0, key), r.newHost(1, key)
	r.hosts = []*host{one, two}
	one.replaceInFile(r.objects(1), objects("OLD"))
	for _, h := range r.hosts {
		h.replaceInFile("node: {", "node: { variables_file: "+h.setVariables("OLD=old-secret\nNEW=new-secret")+",")
		h.daemon, _ = h.launch()
	}
	awaitBody := func(want string) {
		t.Helper()
		two.until("edge-2 serves "+want, func() bool { return text(r.client(), "http://10.77.0.2:8080/") == want })
	}
	one.until("the configuration is shared", func() bool {
		code, _ := one.tryCtl("config", "adopt")
		return code == 0
	})
	awaitBody("old-secret")

	// edge-2 misses the next revision.
	next := filepath.Join(t.TempDir(), "next.yaml")
	if err := os.WriteFile(next, []byte(objects("NEW")), 0o600); err != nil {
		t.Fatal(err)
	}
	two.daemon.Process.Kill()
	two.until("its supervisor is gone", func() bool { return syscall.Kill(two.daemon.Process.Pid, 0) == syscall.ESRCH })
	one.until("edge-1 serves the next revision", func() bool {
		one.tryCtl("config", "apply", "-f", next)
		return text(r.client(), "http://10.77.0.1:8080/") == "new-secret"
	})
	backup, err := one.api().Backup(t.Context())
	if all, _ := json.Marshal(backup); err != nil || bytes.Contains(all, []byte("-secret")) || !bytes.Contains(all, []byte("${NEW}")) {
		t.Errorf("the backup must have the variable's name, and no value: %s, %v", all, err)
	}

	r.hub.do("ip link set p0 down")
	two.setVariables("NEW=new-secret")
	two.launch()
	two.until("the status names the variable", func() bool { return two.hasProblem("cannot start", "variable OLD") })
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if _, err := two.api().Backup(ctx); err == nil {
		t.Error("a node that has loaded no configuration makes a backup")
	}
	awaitBody("old-secret") // from the workers of the killed supervisor

	r.hub.do("ip link set p0 up")
	awaitBody("new-secret")
}
