package l4

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// protectSockets attaches the socket filter in bpf/protect_socket.c to each protected listener, unless XDP already
// checks that listener's packets. It removes the filter from all other sockets.
func (d *Datapath) protectSockets() error {
	hasXDP := slices.ContainsFunc(d.report.Interfaces, func(i InterfaceReport) bool { return i.Mode != terms.FastpathOff })
	for _, b := range d.steering.Binds {
		var err error
		if d.kernel != nil && slices.Contains(d.steering.Protected, b.Bind) && !(hasXDP && d.isVIP(b.Bind.Addr())) {
			err = setOnSockets(b, unix.SO_ATTACH_BPF, d.kernel.ProtectSocket.FD())
		} else {
			err = setOnSockets(b, unix.SO_DETACH_BPF, 0)
		}
		if err != nil {
			return fmt.Errorf("apply protect to the sockets of %s: %w", b.Bind, err)
		}
	}
	return nil
}

func setOnSockets(b steering.SteeredBind, option, value int) error {
	for _, fd := range b.Sockets {
		if fd < 0 {
			continue
		}
		// ENOENT means that there was no filter to remove.
		if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, option, value); err != nil && !errors.Is(err, unix.ENOENT) {
			return err
		}
	}
	return nil
}
