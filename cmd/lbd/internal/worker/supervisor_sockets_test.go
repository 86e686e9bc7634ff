package worker

import (
	"encoding/json"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

func TestOnlyListeningSocketsWithTheirOwnAddressAreAdopted(t *testing.T) {
	file, count := sent(t)
	first, firstAddr := loopbackSocket(t, true)
	second, secondAddr := loopbackSocket(t, true)
	idle, idleAddr := loopbackSocket(t, false)
	var names []socketName
	var fds []int
	offer := func(fd int, bind netip.AddrPort, slot int) {
		names, fds = append(names, socketName{bind, slot}), append(fds, fd)
	}
	offer(first, firstAddr, 0)
	offer(first, firstAddr, 1)  // twice
	offer(second, firstAddr, 2) // under another address
	offer(second, secondAddr, -1)
	offer(second, secondAddr, maxSlots)
	offer(idle, idleAddr, 0)
	offer(int(file.Fd()), firstAddr, 3)
	c := replying(t, func(m message) (any, []int) {
		var r heldRequest
		json.Unmarshal(m.Body, &r)
		return names[r.From:], fds[r.From:]
	})
	got, err := fetchSockets(t.Context(), c)
	defer closeAll(slices.Collect(maps.Values(got)))
	if _, ok := got[names[0]]; err != nil || !ok || len(got) != 1 {
		t.Errorf("got %v, %v; want only %v", got, err, names[0])
	}
	if n := count() - 1; n != 0 {
		t.Errorf("%d rejected descriptors stay open", n)
	}
}

func TestSocketsWithoutNamesAreRejected(t *testing.T) {
	file, count := sent(t)
	c := replying(t, func(message) (any, []int) { return []socketName{}, []int{int(file.Fd())} })
	if _, err := fetchSockets(t.Context(), c); !errors.Is(err, errInvalid) || count() != 1 {
		t.Errorf("got %v, and %d descriptors stay open", err, count()-1)
	}
}

// loopbackSocket returns a bound TCP socket and its address.
func loopbackSocket(t *testing.T, listens bool) (int, netip.AddrPort) {
	t.Helper()
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Close(fd) })
	if err = unix.Bind(fd, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}); err == nil && listens {
		err = unix.Listen(fd, 1)
	}
	addr, addrErr := localAddr(fd)
	if err := errors.Join(err, addrErr); err != nil {
		t.Fatal(err)
	}
	return fd, addr
}
