package config

import (
	"os"
	"path"
	"strconv"
)

// Host holds the properties of the host that defaults depend on.
type Host struct {
	Name   string
	UID    int
	Getenv func(string) string
	// Program is the name of a Go program that gets directories of its own, or "".
	Program string
}

func thisHost() *Host {
	name, _ := os.Hostname()
	h := &Host{Name: name, UID: os.Geteuid(), Getenv: os.Getenv}
	if thisProgram != nil && thisProgram.HasConfig {
		h.Program = thisProgram.Name
	}
	return h
}

// fill sets the defaults that depend on the host.
func (h *Host) fill(c *Config) {
	n := &c.Node
	setDefault(&n.Name, h.nodeName())
	setDefault(&n.DataDir, h.dataDir())
	setDefault(&n.RunDir, h.runDir()+h.suffix("."))
	setDefault(&c.Fastpath.Pins, "/sys/fs/bpf/lbd/"+n.Name+h.suffix("-")) // the BPF file system allows no dot
	setDefault(&c.Admin.Socket, path.Join(n.RunDir, "lbd.sock"))
	c.Announce.fill(&c.Fastpath)
	if c.Cluster != nil && !n.Address.IsValid() && !c.Cluster.Bind.Addr().IsUnspecified() {
		n.Address = c.Cluster.Bind.Addr() // the gossip address also serves as the node's address
	}
}

func setDefault(v *string, preset string) {
	if *v == "" {
		*v = preset
	}
}

// nodeName is the host's name if it is valid as a node name, else "node".
func (h *Host) nodeName() string {
	if validName(h.Name) {
		return h.Name
	}
	return "node"
}

func (h *Host) dataDir() string {
	// Getenv may be nil if the user is root, because none of root's other defaults read the environment.
	if h.Getenv != nil {
		if dir := h.Getenv("LBD_DATA_DIR"); path.IsAbs(dir) {
			return dir
		}
	}
	return h.stateDir() + h.suffix(".")
}

// suffix returns what tells a program's directory from that of lbd, so that both can run on one host.
func (h *Host) suffix(separator string) string {
	if h.Program == "" {
		return ""
	}
	return separator + h.Program
}

func (h *Host) stateDir() string {
	if h.UID == 0 {
		return "/var/lib/lbd"
	}
	if dir := h.Getenv("XDG_STATE_HOME"); path.IsAbs(dir) {
		return path.Join(dir, "lbd")
	}
	if home := h.Getenv("HOME"); path.IsAbs(home) {
		return path.Join(home, ".local/state/lbd")
	}
	return h.private("state")
}

func (h *Host) runDir() string {
	if h.UID == 0 {
		return "/run/lbd"
	}
	if dir := h.Getenv("XDG_RUNTIME_DIR"); path.IsAbs(dir) {
		return path.Join(dir, "lbd")
	}
	return h.private("run")
}

// private returns a directory for this user in /tmp. The code that creates the directory checks the owner.
func (h *Host) private(what string) string {
	return path.Join("/tmp", "lbd-"+strconv.Itoa(h.UID), what)
}
