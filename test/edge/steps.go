package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// killOwner ends the node that answers ARP. Only its own connections may be lost.
func (s *site) killOwner(ctx context.Context, l *load) error {
	owner, err := s.owner()
	if err != nil {
		return err
	}
	l.end()
	if err := s.PowerOff(owner.name); err != nil {
		return err
	}
	silent, err := s.silence(ctx)
	if err != nil {
		return err
	}
	time.Sleep(patience + time.Second) // connections to the dead node time out
	lost := l.end()
	fmt.Printf("%s died: the VIP answered again after %s, lost connections: %v\n", owner.name, silent.Round(10*time.Millisecond), lost)
	delete(lost, owner.name)
	delete(lost, rejected) // the limit for the silence applies to them
	// The node serves a moment before it takes its VIP back.
	ownsAgain := func(now rig.Status) bool { return lan.HasOneOwner(now) && now.VIPs[0].Nodes[0] == owner.name }
	hasReturned := func() error { return s.Ready(ownsAgain) }
	if err := errors.Join(s.PowerOn(owner.name), rig.Until(ctx, startTime, hasReturned)); err != nil {
		return err
	}
	return judge(silent, lost)
}

// drainOther drains a node that does not answer ARP.
func (s *site) drainOther(ctx context.Context, l *load) error {
	owner, err := s.owner()
	if err != nil {
		return err
	}
	other := s.nodes[0]
	if other == owner {
		other = s.nodes[1]
	}
	l.end()
	if err := other.lbd.Ctl("node", "drain", "--wait"); err != nil {
		return err
	}
	lost := l.end()
	fmt.Printf("%s drained: lost connections: %v\n", other.name, lost)
	if err := errors.Join(other.lbd.Ctl("node", "undrain"), rig.Until(ctx, startTime, s.ready)); err != nil {
		return err
	}
	return judge(0, lost)
}

// stallOwner stops the supervisor of the node that answers ARP until the others have removed it, as a slow upgrade does.
// Its programs keep their rows and still answer, so the client may send it the segments of connections that others have taken.
func (s *site) stallOwner(ctx context.Context, earlier *load) error {
	const removalTime = 6 * time.Second // also for the announcements of the next owner
	owner, err := s.owner()
	if err != nil {
		return err
	}
	var card *net.Interface
	if err := owner.Do(func() (err error) { card, err = net.InterfaceByName("eth0"); return err }); err != nil {
		return err
	}
	if err := rig.Until(ctx, startTime, owner.lbd.HasOneEpoch); err != nil {
		return err
	}
	earlier.end()
	if err := syscall.Kill(owner.lbd.Supervisor.Process.Pid, syscall.SIGSTOP); err != nil {
		return err
	}
	time.Sleep(removalTime)
	l := s.startLoad("")
	defer l.Stop()
	err = errors.Join(l.Await(ctx, startTime, 1),
		lan.Command(s.Client, "ip", "neigh replace %s lladdr %s dev eth0 nud reachable", s.vip, card.HardwareAddr))
	time.Sleep(time.Second)
	err = errors.Join(err, syscall.Kill(owner.lbd.Supervisor.Process.Pid, syscall.SIGCONT), rig.Until(ctx, startTime, s.ready))
	time.Sleep(patience + time.Second) // a connection that hangs times out
	lost, lostEarlier := l.end(), earlier.end()
	fmt.Printf("the supervisor of %s stalled: lost connections: %v, of earlier ones: %v\n", owner.name, lost, lostEarlier)
	return errors.Join(err, judge(0, lost), judge(0, lostEarlier))
}

// upgradeAll upgrades the nodes at the same time.
func (s *site) upgradeAll(ctx context.Context, l *load) error {
	l.end()
	upgraded := s.CtlAll("upgrade")
	silent, err := s.silence(ctx)
	lost := l.end()
	fmt.Printf("upgraded %d nodes: lost connections: %v\n", len(s.nodes), lost)
	return errors.Join(upgraded, err, judge(silent, lost))
}

// renew orders a new certificate, and waits until all nodes serve it.
func (s *site) renew(ctx context.Context, l *load) error {
	_, old, err := s.get(names[0])
	if err != nil {
		return err
	}
	l.end()
	began := time.Now()
	if err := s.nodes[0].lbd.Ctl("cert", "renew", names[0]); err != nil {
		return err
	}
	renewed := map[string]bool{}
	err = rig.Until(ctx, startTime, func() error {
		node, serial, err := s.get(names[1])
		renewed[node] = serial != old
		for _, n := range s.nodes {
			if err == nil && !renewed[n.name] {
				return fmt.Errorf("%s was not seen with the new certificate", n.name)
			}
		}
		return err
	})
	lost := l.end()
	fmt.Printf("all nodes had a new certificate after %s: lost connections: %v\n", time.Since(began).Round(10*time.Millisecond), lost)
	return errors.Join(err, judge(0, lost), s.checkOrders(2))
}

// get requests a page of a domain. It returns the node that served it, and the serial number of
// the certificate.
func (s *site) get(domain string) (node, serial string, err error) {
	f, err := s.client(domain).Try()
	if err != nil {
		return "", "", err
	}
	return nodeOf(f), f.Conn.(*tls.Conn).ConnectionState().PeerCertificates[0].SerialNumber.Text(16), nil
}

func (s *site) checkOrders(want int) error {
	if got := s.ca.Orders(); got != want {
		return fmt.Errorf("the CA got %d orders for %d certificates", got, want)
	}
	return nil
}

// silence returns the time until the VIP accepts a connection from a client that does not have
// its MAC address.
func (s *site) silence(ctx context.Context) (time.Duration, error) {
	began := time.Now()
	err := rig.Until(ctx, startTime, func() error {
		if err := lan.Command(s.Client, "ip", "neigh flush dev eth0"); err != nil {
			return err
		}
		return s.Client.Do(func() error {
			c, err := net.DialTimeout("tcp", s.vip+":80", 100*time.Millisecond) // the resolution of the result
			if err == nil {
				c.Close()
			}
			return err
		})
	})
	return time.Since(began), err
}

func judge(silent time.Duration, lost map[string]int) error {
	if len(lost) > 0 {
		return fmt.Errorf("lost connections of nodes that lived: %v", lost)
	}
	if silent > answerLimit {
		return fmt.Errorf("the VIP was silent for %s, at most %s is permitted", silent, answerLimit)
	}
	return nil
}
