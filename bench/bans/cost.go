package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/bench/internal/driver"
	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// costOfAttempts returns the medians of the CPU time per connection. For lbd that is the time of the XDP program and of all
// processes of the node. For HAProxy it is that of its process, without the handshake, which veth charges to the client.
func (s *site) costOfAttempts(rounds, attempts int) (own, other time.Duration, err error) {
	config := filepath.Join(s.Dir, "haproxy.cfg")
	text := "global\n nbthread 1\nfrontend web\n bind :80\n timeout client 5s\n tcp-request connection reject if { src " + client + " }\n"
	if err := errors.Join(os.WriteFile(config, []byte(text), 0o600), s.first().Ctl("ban", "add", client)); err != nil {
		return 0, 0, err
	}
	defer func() { err = errors.Join(err, s.first().Ctl("ban", "remove", client)) }()
	peer, err := rig.StartDaemon(s.peer.Command("haproxy", "-db", "-f", config), filepath.Join(s.Dir, "haproxy.log"))
	if err != nil {
		return 0, 0, err
	}
	defer peer.Kill()
	counting, err := ebpf.EnableStats(unix.BPF_STATS_RUN_TIME)
	if err != nil {
		return 0, 0, err
	}
	defer counting.Close()
	if err := rig.Until(context.Background(), patience, func() error { return s.client.Do(awaitRejection) }); err != nil {
		return 0, 0, err
	}
	subjects := []struct {
		attempt func() error
		spent   func() (time.Duration, error)
		costs   []time.Duration
	}{
		{attempt: sendSYN, spent: s.spentByNode},
		{attempt: awaitRejection, spent: func() (time.Duration, error) { return rig.UsageOf(lan.Processes(s.peer)).Total, nil }},
	}
	err = driver.Alternate(rounds, []string{"lbd", "HAProxy"}, func(i int) error {
		one := &subjects[i]
		before, errBefore := one.spent()
		err := s.client.Do(func() (err error) {
			for n := 0; n < attempts && err == nil; n++ {
				err = one.attempt()
			}
			return err
		})
		after, errAfter := one.spent()
		one.costs = append(one.costs, (after-before)/time.Duration(attempts))
		return errors.Join(errBefore, err, errAfter)
	})
	if err != nil {
		return 0, 0, err
	}
	if stats, err := s.statsOfXDP(); err != nil || stats.RunCount < uint64(rounds*attempts) {
		return 0, 0, fmt.Errorf("the XDP program has not seen all attempts: %+v, %v", stats, err)
	}
	return rig.Median(subjects[0].costs), rig.Median(subjects[1].costs), nil
}

func (s *site) spentByNode() (time.Duration, error) {
	stats, err := s.statsOfXDP()
	if err != nil {
		return 0, err
	}
	return stats.Runtime + rig.UsageOf(lan.Processes(s.node)).Total, nil
}

func (s *site) statsOfXDP() (stats *ebpf.ProgramStats, err error) {
	err = s.node.Do(func() error {
		link, err := netlink.LinkByName("eth0")
		if err != nil {
			return err
		}
		program, err := ebpf.NewProgramFromID(ebpf.ProgramID(link.Attrs().Xdp.ProgId))
		if err != nil {
			return err
		}
		defer program.Close()
		stats, err = program.Stats()
		return err
	})
	return stats, err
}

// sendSYN begins a connection to the VIP, and abandons it.
func sendSYN() error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	if err := unix.Connect(fd, &unix.SockaddrInet4{Addr: netip.MustParseAddr(vip).As4(), Port: 80}); err != unix.EINPROGRESS {
		return fmt.Errorf("connect to the VIP: %v", err)
	}
	return nil
}

// awaitRejection returns when HAProxy has closed a new connection.
func awaitRejection() error {
	c, err := net.DialTimeout("tcp", haproxy+":80", 5*time.Second)
	if errors.Is(err, unix.ECONNRESET) {
		return nil
	} else if err != nil {
		return err
	}
	defer c.Close()
	c.(*net.TCPConn).SetLinger(0) // no TIME_WAIT
	c.SetDeadline(time.Now().Add(5 * time.Second))
	if _, err := c.Read(make([]byte, 1)); err != io.EOF && !errors.Is(err, unix.ECONNRESET) {
		return fmt.Errorf("HAProxy has not rejected the connection: %v", err)
	}
	return nil
}
