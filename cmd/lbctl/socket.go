package main

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/config"
)

// systemSocket is the admin socket of the packaged lbd.
const systemSocket = "/run/lbd/lbd.sock"

// socket returns the address at which to reach lbd. --addr has priority, then LBCTL_ADDR.
func (c *ctl) socket() string {
	if a := cmp.Or(c.address, os.Getenv("LBCTL_ADDR")); a != "" {
		return strings.TrimPrefix(a, "unix://")
	}
	cfg, err := config.Parse(nil, config.Options{})
	if err != nil {
		return permitted(systemSocket)
	}
	return permitted(c.defaultSocket(cfg.Admin.Socket, systemSocket))
}

// defaultSocket returns the socket of the user's own lbd, or else that of the system's lbd. If neither runs, a Go program
// may. The user's own program also precedes a system's lbd that the user may not manage.
func (c *ctl) defaultSocket(own, system string) string {
	if _, err := os.Stat(own); err == nil {
		return own
	}
	if _, err := os.Stat(system); err != nil {
		return cmp.Or(c.programSocket(filepath.Dir(own), filepath.Dir(system)), own)
	}
	if mayConnect(permitted(system)) {
		return system
	}
	return cmp.Or(c.programSocket(filepath.Dir(own)), system)
}

// programSocket returns the socket of the only Go program that runs beside one of these directories, or "".
func (c *ctl) programSocket(runDirs ...string) string {
	for _, dir := range runDirs {
		sockets, _ := filepath.Glob(dir + ".*/lbd.sock") // an invalid pattern matches nothing
		if len(sockets) == 1 {
			return sockets[0]
		}
		if len(sockets) > 1 {
			if c.errs != nil {
				fmt.Fprintln(c.errs, "Several programs have a socket. Choose one with --addr:", strings.Join(sockets, " "))
			}
			break
		}
	}
	return ""
}

// permitted returns the admin socket, or the deploy socket if that is the only one to which the user may connect.
func permitted(socket string) string {
	if deploy := admin.DeploySocket(socket); !mayConnect(socket) && mayConnect(deploy) {
		return deploy
	}
	return socket
}

func mayConnect(socket string) bool { return unix.Access(socket, unix.W_OK) == nil }
