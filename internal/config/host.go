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
}

func thisHost() *Host {
	name, _ := os.Hostname()
	return &Host{Name: name, UID: os.Geteuid(), Getenv: os.Getenv}
}

// fill sets the defaults that depend on the host.
func (h *Host) fill(c *Config) {
	n := &c.Node
	setDefault(&n.Name, h.nodeName())
	setDefault(&n.DataDir, h.dataDir())
	setDefault(&n.RunDir, h.runDir())
	setDefault(&c.Fastpath.Pins, "/sys/fs/bpf/lbd/"+n.Name)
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
