package main

import (
	"bytes"
	"errors"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// traffic records when the router sent the last packet to each node.
type traffic struct {
	socket *os.File
	names  map[string]string // by MAC address

	mu   sync.Mutex // guards last
	last map[string]time.Time
}

// watchTraffic reads the frames that the router sends to the nodes.
func (s *site) watchTraffic() (*traffic, error) {
	t := &traffic{names: map[string]string{}, last: map[string]time.Time{}}
	for _, n := range s.nodes {
		err := n.Do(func() error {
			i, err := net.InterfaceByName("eth0")
			if err == nil {
				t.names[string(i.HardwareAddr)] = n.name
			}
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	err := s.router.Do(func() error {
		i, err := net.InterfaceByName("eth0")
		if err != nil {
			return err
		}
		all := htons(unix.ETH_P_ALL) // the kernel delivers sent frames only to sockets for all protocols
		fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, int(all))
		if err != nil {
			return err
		}
		t.socket = os.NewFile(uintptr(fd), "packets")
		return unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: i.Index})
	})
	if err != nil {
		return nil, err
	}
	go t.read(net.ParseIP(s.vip).To4())
	return t, nil
}

func htons(n uint16) uint16 { return n<<8 | n>>8 }

// read records frames with the destination address vip, until the socket closes.
func (t *traffic) read(vip []byte) {
	const destination = 14 + 16 // in an Ethernet frame with an IPv4 packet
	b := make([]byte, 2048)
	for {
		n, err := t.socket.Read(b)
		if errors.Is(err, os.ErrClosed) {
			return
		}
		if name, is := t.names[string(b[:6])]; is && n >= destination+4 && bytes.Equal(b[destination:destination+4], vip) {
			t.mu.Lock()
			t.last[name] = time.Now()
			t.mu.Unlock()
		}
	}
}

// after returns how long after a time the router sent packets to a node.
func (t *traffic) after(begin time.Time, n *node) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return max(0, t.last[n.name].Sub(begin))
}

// routeLog counts the changes of the route to the VIP.
type routeLog struct {
	monitor *exec.Cmd
	out     bytes.Buffer
}

func (r *router) logRoutes() (*routeLog, error) {
	l := &routeLog{monitor: r.Command("ip", "-o", "monitor", "route")}
	l.monitor.Stdout = &l.out
	return l, l.monitor.Start()
}

// end returns the number of changes.
func (l *routeLog) end() int {
	_ = l.monitor.Process.Kill()
	_ = l.monitor.Wait()
	return strings.Count(l.out.String(), routedVIP)
}
