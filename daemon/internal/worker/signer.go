package worker

import (
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/control"
)

// signerUser is a Server that can have lbd-signer make its RSA signatures.
type signerUser interface {
	AttachSigner(thread, fd int)
	Signer() (inUse string, isWanted bool)
}

// attachSigner gives a thread its socket to a new lbd-signer.
func (p *process) attachSigner(m control.Message) error {
	return decodeAndRun(m, func(thread int) error {
		s, ok := p.server.(signerUser)
		if !ok || len(m.Fds) != 1 || thread < 0 || thread >= p.args.threads {
			return fmt.Errorf("cannot give %d sockets of a signer to thread %d", len(m.Fds), thread)
		}
		fd, err := unix.FcntlInt(uintptr(m.Fds[0]), unix.F_DUPFD_CLOEXEC, 3)
		if err != nil {
			return fmt.Errorf("keep the socket of a signer: %w", err)
		}
		s.AttachSigner(thread, fd)
		return nil
	})
}
