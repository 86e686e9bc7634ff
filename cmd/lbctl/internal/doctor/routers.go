//go:build linux

package doctor

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/words"
)

// The standard BGP and BFD ports, which another routing daemon on this host may already be using.
const (
	bgpPort         = 179
	bfdPort         = 3784
	bfdMultihopPort = 4784
)

// routers checks the BGP sessions that announce the VIPs. If lbd is not running, it checks only what those sessions
// will need, such as password files and free ports.
func (p *checkedHost) routers() (found []Finding) {
	if p.config == nil || p.config.Announce.BGP == nil {
		return nil
	}
	peers := p.config.Announce.BGP.Peers
	for _, peer := range peers {
		if peer.PasswordFile == "" {
			continue
		}
		if _, err := os.ReadFile(peer.PasswordFile); err != nil {
			found = append(found,
				bad("router "+peer.Name(), "password_file: "+err.Error(), "write the password of the session into "+peer.PasswordFile))
		}
	}
	if p.config.Cluster != nil && len(p.config.Fastpath.Interfaces) == 0 && !p.config.Fastpath.FindsInterfaces() {
		found = append(found, bad("fastpath.interfaces", "is empty, so connections break when the routes change, such as during a drain",
			"remove it, or list the interfaces towards the routers"))
	}
	if l, err := net.Listen("tcp", fmt.Sprintf(":%d", bgpPort)); err == nil {
		l.Close()
	} else if errors.Is(err, syscall.EADDRINUSE) {
		found = append(found, warn("port 179", "another BGP daemon runs on this host; a router accepts only one session from an address",
			"remove the routers of announce.bgp from that daemon: ss -ltnp 'sport = :179'"))
	}
	if p.daemon == nil {
		return append(found, bfdPorts(peers)...)
	}
	for _, r := range p.daemon.Routers {
		found = append(found, sessionFinding(r))
	}
	return found
}

func sessionFinding(r api.BGPPeer) Finding {
	check := "router " + r.Name()
	switch {
	case r.State != "established":
		return bad(check, "no BGP session: "+cmp.Or(r.Error, "-"), r.Do)
	case r.BFD != "" && r.BFD != "up":
		return warn(check, "the BGP session is established, but BFD is "+r.BFD, "enable BFD for this neighbor on the router")
	}
	return ok(check, words.Plural(len(r.VIPs), "route")+" announced")
}

// bfdPorts checks that the ports for BFD packets are free.
func bfdPorts(peers []config.BGPPeer) (found []Finding) {
	needed := map[int]bool{}
	for _, peer := range peers {
		if peer.BFD && peer.Multihop {
			needed[bfdMultihopPort] = true
		} else if peer.BFD {
			needed[bfdPort] = true
		}
	}
	for _, port := range []int{bfdPort, bfdMultihopPort} {
		if !needed[port] {
			continue
		}
		check := fmt.Sprintf("UDP port %d", port)
		c, err := net.ListenPacket("udp", fmt.Sprintf(":%d", port))
		if err != nil {
			found = append(found,
				bad(check, "BFD cannot receive packets: "+
					err.Error(), fmt.Sprintf("find the program and stop it: ss -lunp 'sport = :%d'", port)))
			continue
		}
		c.Close()
		found = append(found, ok(check, "free"))
	}
	return found
}
