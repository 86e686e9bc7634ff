package daemon

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/user"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func TestADeployScriptChangesOnlyRegisteredBackends(t *testing.T) {
	t.Parallel()
	group, err := user.LookupGroupId(fmt.Sprint(os.Getgid()))
	if err != nil {
		t.Skip(err)
	}
	s, lbctl := newSite(t), testenv.Binary(t, "lbctl")
	_, port, _ := strings.Cut(s.pool[0], ":")
	s.replaceInFile("listeners:", "admin: { deploy_group: "+group.Name+" }\nlisteners:")
	s.replaceInFile("pools:\n", "pools:\n  ci: { register: { networks: 127.0.0.1/32, ports: "+port+" } }\n")
	s.replaceInFile("routes:\n", "routes:\n  - { match: { host: ci.example }, pool: ci }\n")
	supervisor := s.start()
	deploy, root, id, backup := admin.DeploySocket(s.socket()), s.socket(), "ci/"+s.pool[0], s.dir+"/backup"
	if err := os.WriteFile(backup+".key", []byte("a passphrase for the test"), 0o600); err != nil {
		t.Fatal(err)
	}
	backup += " --passphrase-file " + backup + ".key"
	run := func(socket, command string, code int, output string) {
		t.Helper()
		c := exec.CommandContext(t.Context(), lbctl, append([]string{"--addr", socket}, strings.Fields(command)...)...)
		out, _ := c.CombinedOutput()
		if got := c.ProcessState.ExitCode(); got != code || !strings.Contains(string(out), output) {
			t.Fatalf("%s: exit code %d, want %d and %q:\n%s", command, got, code, output, out)
		}
	}
	run(deploy, "backend add "+id, 0, "registered "+id)
	run(deploy, "backend set --weight 2 "+id, 0, "weight 2")
	run(deploy, "backend add --force ci/127.0.0.2:"+port, 6, "register.networks")
	run(deploy, "backend add ci/[::ffff:127.0.0.1]:"+port, 6, "must be written as")
	run(deploy, "backend add ci/localhost:"+port, 6, "not an IP address")
	run(deploy, "backend add ci/unix:"+s.dir+"/app.sock", 6, "not an IP address")
	run(deploy, "backend add app/127.0.0.2:"+port, 6, "no key")
	run(deploy, "backend remove --force app/"+s.pool[0], 6, "listed in the configuration")
	run(deploy, "backend set --weight 0 app/"+s.pool[0], 6, "listed in the configuration")
	run(deploy, "backend remove --wait "+id, 3, "last usable backend")

	s.upgradeWorkers(supervisor.Process)
	s.request("ci.example", "")
	run(deploy, "backend list --pool ci", 0, id+" (registered)  up")
	run(root, "why backend "+id, 0, "registered by ")
	run(root, "cluster backup "+backup, 0, "")
	run(root, "backend disable --force "+id, 0, "is disabled")
	// The override outlasts a deploy that drops the backend by mistake, and its rollback.
	s.replaceInFile("networks: 127.0.0.1/32", "networks: 127.0.0.2/32")
	run(root, "config reload --force", 0, "")
	run(deploy, "backend list --pool ci", 0, "unused")
	run(deploy, "backend remove --force "+id, 6, "an operator has disabled")
	s.replaceInFile("networks: 127.0.0.2/32", "networks: 127.0.0.1/32")
	run(root, "config reload --force", 0, "")
	run(deploy, "backend list --pool ci", 0, id+" (registered)  disabled")
	run(deploy, "backend remove --force "+id, 6, "an operator has disabled")
	run(root, "backend remove "+id, 0, "deregistered "+id)
	run(root, "cluster restore "+backup, 0, "registered "+id)
	run(deploy, "backend list --pool ci -o wide", 0, "registered by ")
}

// TestRegisteredBackendsSurviveFaultsAndDeploys runs three daemons with their own store. Scripts register and remove
// backends on all of them, while links are cut, daemons are killed and upgraded, and deploys narrow and widen the key.
func TestRegisteredBackendsSurviveFaultsAndDeploys(t *testing.T) {
	t.Parallel()
	testenv.NeedThorough(t, "TestEveryAcknowledgedRegistrationTakesEffectOnce")
	seed := testenv.Seed()
	t.Logf("seed %d", seed)
	r, _ := newRack(t, 3, rand.New(rand.NewPCG(seed, 0)))
	r.agree()
	r.hosts[0].until("the key is deployed", func() bool { return r.deployKey(r.hosts[0], 0, "9000-9099") == nil })

	var working sync.WaitGroup
	scripts, stop := make([]*registrar, 6), make(chan struct{})
	for i := range scripts {
		scripts[i] = &registrar{rack: r, random: rand.New(rand.NewPCG(seed, uint64(i+1))), possible: []int{0},
			id: terms.BackendID{Pool: "ci", Address: fmt.Sprint("10.77.0.254:", 9000+i)}}
		working.Go(func() { scripts[i].run(stop) })
	}
	anyHost := func() *host { return r.hosts[r.random.IntN(len(r.hosts))] }
	// Deploys and upgrades may fail here, which must not lose a registration either.
	faults := []func(round int){
		func(int) { r.split() },
		func(int) { r.heal() },
		func(int) { r.heal() },
		func(int) {
			h := anyHost()
			h.killSupervisors()
			h.daemon, _ = h.launch()
			h.until(h.name+" responds", func() bool { _, err := h.api().Status(t.Context()); return err == nil })
		},
		func(int) {
			t.Log("upgrade:", anyHost().api().Upgrade(t.Context(), admin.UpgradeRequest{}, api.ChangeOptions{}))
		},
		func(round int) {
			h, ports := anyHost(), []string{"9000-9099", "9000-9002"}[r.random.IntN(2)]
			working.Go(func() { t.Log("deploy:", r.deployKey(h, round, ports)) })
		},
	}
	for round := range 3 {
		for _, i := range r.random.Perm(len(faults)) {
			faults[i](round + 1)
			time.Sleep(time.Duration(r.random.IntN(2000)) * time.Millisecond) // how long it lasts is the test
		}
	}
	r.heal()
	close(stop)
	working.Wait()
	r.hosts[0].until("the last deploy", func() bool { return r.deployKey(r.hosts[0], 1000, "9000-9099") == nil })
	r.agree()

	var weights map[string]int
	r.hosts[0].until("all nodes have the same registered backends", func() bool {
		weights = r.hosts[0].registeredWeights()
		return !slices.ContainsFunc(r.hosts, func(h *host) bool { return !maps.Equal(h.registeredWeights(), weights) })
	})
	acknowledged, failed := 0, 0
	for _, s := range scripts {
		acknowledged, failed = acknowledged+s.acknowledged, failed+s.failed
		if got := weights[s.id.Address]; !slices.Contains(slices.Concat(s.possible, s.unanswered), got) {
			t.Errorf("%s has the weight %d, want one of %v, or of the unanswered %v", s.id, got, s.possible, s.unanswered)
		}
	}
	if acknowledged == 0 {
		t.Error("no command was acknowledged")
	}
	t.Logf("%d commands acknowledged and %d failed; all nodes have %v", acknowledged, failed, weights)
}

// deployKey applies a configuration with a pool that admits some ports.
func (r *rack) deployKey(h *host, number int, ports string) error {
	text := r.objects(number) + "  ci: { register: { networks: 10.77.0.0/24, ports: " + ports + " } }\n"
	_, err := h.api().Apply(r.t.Context(), api.Draft{Text: []byte(text)}, api.ChangeOptions{})
	return err
}

// registeredWeights returns the registered backends in use, by address.
func (h *host) registeredWeights() map[string]int {
	all, err := h.api().Backends(h.t.Context())
	if err != nil {
		h.t.Fatal(err)
	}
	weights := map[string]int{}
	for _, b := range all {
		if b.Registered && b.Unused == "" {
			weights[b.Address] = b.Weight
		}
	}
	return weights
}

// A registrar is a script that registers and removes one backend. Each registration has another weight, and 0 stands for
// a removal.
type registrar struct {
	rack   *rack
	random *rand.Rand
	id     terms.BackendID

	possible             []int // the result of the last acknowledged command
	unanswered           []int // the commands that may take effect, or may have
	acknowledged, failed int
}

// run stops at a random time, or when stop is closed. Otherwise its last commands would hide the loss of an earlier one.
func (s *registrar) run(stop <-chan struct{}) {
	for weight := range 5 + s.random.IntN(40) {
		select {
		case <-stop:
			return
		case <-time.After(time.Duration(s.random.IntN(1000)) * time.Millisecond):
		}
		if s.random.IntN(3) == 0 {
			s.send("remove", 0)
		} else {
			s.send("add", weight+1)
		}
	}
}

func (s *registrar) send(action string, weight int) {
	h, t := s.rack.hosts[s.random.IntN(len(s.rack.hosts))], s.rack.t
	done, err := h.api().EditBackend(t.Context(), api.BackendEdit{Action: action, ID: s.id, Weight: &weight}, api.ChangeOptions{})
	if err == nil {
		s.possible = []int{weight}
		s.acknowledged++
		if done.Changed {
			s.unanswered = nil
		}
		return
	}
	s.failed++
	switch e, isAnswer := errors.AsType[*admin.Error](err); {
	case !isAnswer, e.Code == admin.CodeUnknown:
		s.unanswered = append(s.unanswered, weight)
	case e.Code == admin.CodeNoQuorum, e.Code == admin.CodeBusy, e.Code == admin.CodeRestart:
	case !strings.Contains(e.Detail, "register.ports"): // otherwise a deploy has narrowed the key
		t.Errorf("%s %s on %s: %v", action, s.id, h.name, err)
	}
}
