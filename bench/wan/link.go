package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"runtime"
	"time"

	"golang.org/x/sys/unix"
)

// A link has the same delay, rate, drop-tail queue and random loss in both directions. It joins two TUN devices, since
// not every kernel has netem.
type link struct {
	rtt, queue time.Duration
	mbit, loss float64
}

const nearIP, farIP = "198.18.0.1", "198.18.0.2"

// A place runs a function in its network namespace. The sockets and processes that the function creates stay there.
type place func(func() error) error

var here place = func(f func() error) error { return f() }

func newPlace() (place, error) {
	calls := make(chan func())
	go func() {
		runtime.LockOSThread()
		for f := range calls {
			f()
		}
	}()
	p := func(f func() error) error {
		done := make(chan error)
		calls <- func() { done <- f() }
		return <-done
	}
	return p, p(func() error { return unix.Unshare(unix.CLONE_NEWNET) })
}

// open connects this namespace to a new one. congestion is the algorithm of all connections of the near end; "" leaves the
// choice to their sockets, with Reno as the default, since a namespace may be unable to select CUBIC.
func (l link) open(congestion string) (place, error) {
	var near, far int
	beyond, err := newPlace()
	if err == nil {
		err = errors.Join(openEnd(&near, nearIP, congestion), beyond(func() error { return openEnd(&far, farIP, "cubic") }))
	}
	if err == nil {
		go l.carry(near, far)
	}
	return beyond, err
}

func openEnd(fd *int, ip, congestion string) (err error) {
	*fd, err = unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	request, _ := unix.NewIfreq("wan")
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	if err := unix.IoctlIfreq(*fd, unix.TUNSETIFF, request); err != nil {
		return err
	}
	script := "sysctl -q net.ipv4.tcp_congestion_control=reno; ip link set lo up; ip addr add " + ip +
		"/24 dev wan; ip link set wan up txqueuelen 10000"
	if congestion != "" {
		script += "; ip route replace 198.18.0.0/24 dev wan congctl " + congestion
	}
	if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", script, err, out)
	}
	return nil
}

// direction has the packets on their way from one device to the other.
type direction struct {
	from, to int
	packets  [1 << 14]struct {
		due    time.Duration
		length int
		data   [1500]byte
	}
	head, tail int
	busyUntil  time.Duration
}

// carry forwards packets until the process ends.
func (l link) carry(a, b int) {
	runtime.LockOSThread()
	unix.Setpriority(unix.PRIO_PROCESS, 0, -15) // a link does not wait for a browser
	both, start := [2]*direction{{from: a, to: b}, {from: b, to: a}}, time.Now()
	for {
		wait := time.Second
		for _, d := range both {
			l.receive(d, time.Since(start))
			for ; d.head < d.tail; d.head++ {
				p := &d.packets[d.head%len(d.packets)]
				if left := p.due - time.Since(start); left > 0 {
					wait = min(wait, left)
					break
				}
				unix.Write(d.to, p.data[:p.length])
			}
		}
		timeout := unix.NsecToTimespec(int64(max(wait, 200*time.Microsecond)))
		unix.Ppoll([]unix.PollFd{{Fd: int32(a), Events: unix.POLLIN}, {Fd: int32(b), Events: unix.POLLIN}}, &timeout, nil)
	}
}

func (l link) receive(d *direction, now time.Duration) {
	for range 256 {
		p := &d.packets[d.tail%len(d.packets)]
		p.length, _ = unix.Read(d.from, p.data[:])
		if p.length <= 0 {
			return
		}
		if d.busyUntil-now <= l.queue && d.tail-d.head < len(d.packets)-1 && rand.Float64() >= l.loss {
			d.busyUntil = max(d.busyUntil, now) + time.Duration(float64(p.length)*8e3/l.mbit)
			p.due = d.busyUntil + l.rtt/2
			d.tail++
		}
	}
}
