package daemon

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// throughSSH returns an lbctl whose ssh starts a real sshd for each connection, and logs in as this user.
func throughSSH(t *testing.T) func(args ...string) (output string, code int) {
	testenv.NeedPrograms(t, "ssh", "sshd", "ssh-keygen")
	ssh, _ := exec.LookPath("ssh")
	sshd, _ := exec.LookPath("sshd")
	pam := "no"
	if os.Getuid() == 0 {
		pam = "yes" // without it, sshd rejects an account with a locked password
		os.MkdirAll("/run/sshd", 0o755)
	}
	dir, lbctl := t.TempDir(), testenv.Binary(t, "lbctl")
	if err := errors.Join(exec.Command("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", dir+"/key").Run(),
		os.WriteFile(dir+
			"/sshd_config", fmt.Appendf(nil, "HostKey %[1]s/key\nAuthorizedKeysFile %[1]s/key.pub\nStrictModes no\nUsePAM %s\n"+
			"ForceCommand echo a greeting; PATH=%s:$PATH; eval \"$SSH_ORIGINAL_COMMAND\"\n", dir, pam, filepath.Dir(lbctl)), 0o600),
		os.WriteFile(dir+"/ssh_config", fmt.Appendf(nil, "Host edge\nProxyCommand %s -i -f %[2]s/sshd_config\nIdentityFile %[2]s/key\n"+
			"StrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nBatchMode yes\n", sshd, dir), 0o600),
		os.WriteFile(dir+"/script", fmt.Appendf(nil, "#!/bin/sh\nexec %s -F %s/ssh_config \"$@\"\n", ssh, dir), 0o700),
		testenv.CopyProgram(dir+"/script", dir+"/ssh")); err != nil {
		t.Fatal(err)
	}
	return func(args ...string) (string, int) {
		c := exec.CommandContext(t.Context(), lbctl, args...)
		c.Env = append(os.Environ(), "PATH="+dir+":"+os.Getenv("PATH"))
		out, _ := c.CombinedOutput()
		return string(out), c.ProcessState.ExitCode()
	}
}

func TestADeployScriptOnlyDrainsAndWeighs(t *testing.T) {
	t.Parallel()
	lbctl := throughSSH(t)
	group, err := user.LookupGroupId(fmt.Sprint(os.Getgid()))
	if err != nil {
		t.Skip(err)
	}
	s := newSite(t)
	s.replaceInFile("listeners:", "admin: { deploy_group: "+group.Name+" }\nlisteners:")
	supervisor := s.start()
	socket, id := admin.DeploySocket(s.socket()), "app/"+s.pool[0]
	before, err := os.Stat(socket)
	if err != nil || before.Mode().Perm() != 0o660 || int(before.Sys().(*syscall.Stat_t).Gid) != os.Getgid() {
		t.Fatalf("the socket: %+v, %v", before, err)
	}
	if err := os.Link(socket, socket+"~"); err != nil { // so that no new socket gets its inode
		t.Fatal(err)
	}
	s.upgradeWorkers(supervisor.Process)
	if after, err := os.Stat(socket); err != nil || !os.SameFile(before, after) {
		t.Fatalf("an upgrade replaced the socket, and so refused connections for a while: %v", err)
	}
	for _, step := range []struct {
		socket, command string
		code            int
		output, state   string
	}{
		{socket, "backend drain --wait " + id, 0, "is empty", "drained"},
		{socket, "backend undrain " + id, 0, "gets new requests", "up"},
		{socket, "backend set --override-weight 3 " + id, 0, "has the weight 3", "up"},
		{socket, "backend disable " + id, 6, "does not permit", "up"},
		{socket, "config show", 6, "does not permit", "up"},
		{socket, "upgrade", 6, "does not permit", "up"},
		{s.socket(), "backend disable " + id, 0, "is disabled", "disabled"},
		{socket, "backend undrain " + id, 6, "an operator has disabled", "disabled"},
		{"/no such'socket", "status", 7, "/no such'socket: connect: no such file", "disabled"},
	} {
		out, code := lbctl(append([]string{"--addr", "ssh://edge" + step.socket}, strings.Fields(step.command)...)...)
		if code != step.code || !strings.Contains(out, step.output) {
			t.Fatalf("%s: exit code %d, want %d and %q:\n%s", step.command, code, step.code, step.output, out)
		}
		s.until("the backend is "+step.state, func() bool { return s.backend(0).State == step.state })
	}
}
