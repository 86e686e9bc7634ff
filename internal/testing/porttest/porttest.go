// Package porttest keeps parallel tests from taking a port between its selection and the start of the program that listens on it.
// Tests call Free or Address, and suites call Select.
//
// Listening on port 0 is safe only if the socket stays open for as long as anything dials it. Once it is closed, the kernel
// may give the port to another test, which then receives those connections. So also use this package for a server that
// stops during a test, and for an address that must refuse connections.
package porttest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"syscall"
	"testing"
)

// taken reserves the ports of this process until it exits: a socket with the name of a port, which
// no other process can bind.
var taken struct {
	sync.Mutex
	names []net.Listener
}

// Free returns a port of 127.0.0.1 that neither a program nor another call of Free has, in any
// process. The next three ports are free as well, because lbd uses those after cluster.bind. All are
// below the ephemeral ports, which an outgoing connection could take before the program listens.
func Free(t testing.TB) int {
	t.Helper()
	port, err := Select()
	if err != nil {
		t.Fatal(err)
	}
	return port
}

// Address returns 127.0.0.1 with a port of Free.
func Address(t testing.TB) string {
	t.Helper()
	return fmt.Sprintf("127.0.0.1:%d", Free(t))
}

// Select is Free for programs other than tests.
func Select() (int, error) {
	for range 1000 {
		port := 10000 + 4*rand.IntN(5500)
		name, err := net.Listen("unix", fmt.Sprintf("@lbd-test-port-%d", port))
		if err != nil {
			continue
		}
		if !isFree(port) || !isFree(port+1) || !isFree(port+2) || !isFree(port+3) {
			name.Close()
			continue
		}
		taken.Lock()
		taken.names = append(taken.names, name)
		taken.Unlock()
		return port, nil
	}
	return 0, errors.New("no free port from 10000 to 31999: a test process keeps its ports until it exits, so use a lower -count")
}

// isFree binds the port and releases it again. A child that another test forks meanwhile would hold a copy of the
// socket until it has executed its program, and the port would seem taken, so forks wait.
func isFree(port int) bool {
	probePidfd()
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	address := fmt.Sprintf("127.0.0.1:%d", port)
	l, err := net.Listen("tcp", address)
	if err != nil {
		return false
	}
	defer l.Close()
	c, err := net.ListenPacket("udp", address)
	if err != nil {
		return false
	}
	c.Close()
	return true
}

// probePidfd makes package os test whether the kernel has pidfds. It does so once per process, by forking a child
// without taking syscall.ForkLock, so that must not happen while isFree has a socket open.
var probePidfd = sync.OnceFunc(func() {
	if self, err := os.FindProcess(os.Getpid()); err == nil {
		_ = self.Release()
	}
})
