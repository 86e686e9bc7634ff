package bgp

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/osrg/gobgp/v4/pkg/packet/bgp"

	"github.com/cirque-lb/lb/internal/announce/bfd"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/terms"
)

// Time limits and intervals for a session.
const (
	firstPause   = time.Second     // between attempts; the pause doubles up to maxPause
	maxPause     = 5 * time.Second // kept short, because a VIP may have no route until the next attempt
	writeTimeout = 10 * time.Second
	closeTimeout = time.Second
	stableAfter  = time.Minute     // once a session has lasted this long, the pause returns to firstPause
	hopInterval  = 5 * time.Second // how often to reread the interface's addresses, which are the next hops
	readSize     = 16 << 10
)

// restartTime is how long a router without BFD keeps the routes while lbd restarts after a
// crash. The workers serve meanwhile.
const restartTime = 10 * time.Second

// handOver is passed to peer.end in place of a BGP Cease subcode. It means that the session stays open, because another
// process will continue it.
const handOver uint8 = 255

// connecting is the state shown for a peer while there is no TCP connection to the router.
const connecting = "connecting"

// peer maintains the session with one router, and reconnects whenever the session fails.
type peer struct {
	speaker *Speaker
	as      uint32
	config  config.BGPPeer
	wake    chan struct{}
	ctx     context.Context // cancelled when the peer is stopped
	cancel  context.CancelFunc
	done    chan struct{}

	saved SavedSession // valid once done is closed
	tried []netip.Addr // routers tried on the interface since the last session; only run uses this field

	mu       sync.Mutex // guards the fields below
	prefixes []netip.Prefix
	// hasRoutes is set by the first call of Announce. Until then, the router keeps the routes that the previous process
	// announced.
	hasRoutes bool
	why       uint8
	state     api.BGPPeer
	link      *bfd.Link // nil if the peer has no BFD session
}

// start creates a peer that connects to a router, or continues the session in h. An old session with the same router
// may still be closing. In that case, pass a channel as `after`, and the new peer waits until that channel is closed.
func (s *Speaker) start(as uint32, c config.BGPPeer, h *SavedSession, after <-chan struct{}) *peer {
	p := &peer{speaker: s, as: as, config: c, wake: make(chan struct{}, 1), done: make(chan struct{}),
		saved: SavedSession{AS: as, Config: c},
		state: api.BGPPeer{
			Address: c.Address, Interface: c.Interface, AS: c.AS, State: connecting, Since: time.Now(), VIPs: []netip.Addr{},
		}}
	if h != nil {
		p.state.Address = h.Peer
	}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	go p.run(h, after)
	return p
}

// announce changes the routes.
func (p *peer) announce(prefixes []netip.Prefix) {
	p.mu.Lock()
	p.prefixes, p.hasRoutes = prefixes, true
	p.mu.Unlock()
	p.notify()
}

// notify wakes the session, so that it rechecks the routes and the BFD state.
func (p *peer) notify() {
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

// end tells the session to stop, without waiting for it. The argument is a Cease subcode or handOver.
func (p *peer) end(why uint8) {
	p.mu.Lock()
	p.why = why
	p.mu.Unlock()
	p.cancel()
}

func (p *peer) reason() uint8 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.why
}

// run connects to the router, and reconnects after each failure, until the peer is ended.
func (p *peer) run(h *SavedSession, after <-chan struct{}) {
	defer close(p.done)
	defer func() { p.saved.Peer = p.address() }()
	if after != nil {
		<-after
	}
	p.startBFD(h)
	defer p.endBFD()
	conn, session := h.take()
	for pause := firstPause; p.ctx.Err() == nil; {
		var err error
		begun := time.Now()
		if conn == nil {
			conn, session, err = p.connect()
		}
		if err == nil {
			stop := p.watchInterface(conn)
			err = p.runSession(conn, session)
			stop()
		}
		conn = nil
		if p.ctx.Err() != nil {
			return
		}
		p.failed(err)
		if time.Since(begun) >= stableAfter {
			pause = firstPause
		}
		p.rest(pause - time.Duration(rand.Int64N(int64(pause/4))))
		pause = min(2*pause, maxPause)
	}
}

// rest waits before the next connection attempt. The wait ends early if BFD finds the router again.
func (p *peer) rest(pause time.Duration) {
	end := time.NewTimer(pause)
	defer end.Stop()
	for wasUp := p.bfdState() == bfd.Up; ; {
		select {
		case <-p.wake:
			isUp := p.bfdState() == bfd.Up
			if isUp && !wasUp {
				return
			}
			wasUp = isUp
		case <-end.C:
			return
		case <-p.ctx.Done():
			return
		}
	}
}

// address returns the router's address, or the zero value if no router has responded on the interface yet.
func (p *peer) address() netip.Addr {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.state.Address
}

func (p *peer) startBFD(h *SavedSession) {
	if !p.config.BFD || !p.address().IsValid() {
		return
	}
	o := bfd.Options{Peer: p.address(), Source: p.config.Source, Multihop: p.config.Multihop, Changed: p.notify}
	o.Timers = bfd.Timers{Interval: p.config.BFDInterval, Multiplier: uint8(p.config.BFDMultiplier)}
	if h != nil {
		o.Previous = h.BFD
	}
	link := p.speaker.bfd.Start(o)
	p.mu.Lock()
	p.link = link
	p.mu.Unlock()
}

func (p *peer) endBFD() {
	link := p.bfd()
	switch {
	case link == nil:
	case p.reason() == handOver:
		p.saved.BFD = link.HandOver()
	default:
		link.Close()
	}
}

func (p *peer) bfd() *bfd.Link {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.link
}

// runSession runs a session until it fails or peer.end is called, and then closes the connection.
//
// If BFD is configured, runSession waits up to bfdPatience for it to come up before announcing the first routes.
// Otherwise, if this node died in that period, the router would keep sending it traffic until the hold time expired.
func (p *peer) runSession(conn *net.TCPConn, s *Session) error {
	defer conn.Close()
	in := newReader(conn)
	defer in.stop()
	routes, missing := p.routes(conn, s)
	bfdWasUp := p.bfdState() == bfd.Up
	waits := p.bfd() != nil && !bfdWasUp && !s.Complete
	patience := time.NewTimer(bfdPatience)
	defer patience.Stop()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		if !waits {
			s.Announce(routes)
		}
		err := write(conn, s, writeTimeout)
		p.follow(s, missing)
		if err != nil {
			return explainEnd(err, s.State)
		}
		timer.Reset(pauseOf(s))
		select {
		case b, open := <-in.received:
			if !open {
				return explainEnd(in.err, s.State)
			}
			before := s.State
			err = s.Receive(b, time.Now())
			in.release()
			if s.State != before {
				// Recompute the next hops, which depend on the capabilities in the router's OPEN message.
				routes, missing = p.routes(conn, s)
			}
		case <-timer.C:
			err = s.Advance(time.Now())
			routes, missing = p.routes(conn, s)
		case <-patience.C:
			waits = false // stop waiting for BFD, which the router may not support, and announce the routes
		case <-p.wake:
			routes, missing = p.routes(conn, s)
			bfdWasUp, err = p.followBFD(s, bfdWasUp)
			waits = waits && !bfdWasUp
		case <-p.ctx.Done():
			return p.finish(conn, s, in)
		}
		if err != nil {
			_ = write(conn, s, closeTimeout) // try to send the notification that explains the error
			return err
		}
	}
}

// followBFD closes the BGP session if BFD has gone from up to down. It reports whether BFD is up now.
func (p *peer) followBFD(s *Session, wasUp bool) (isUp bool, err error) {
	state := p.bfdState()
	if wasUp && state == bfd.Down {
		s.Close(bgp.BGP_ERROR_SUB_BFD_DOWN)
		return false, errBFD
	}
	return state == bfd.Up, nil
}

// pauseOf returns how long a session may sleep if no event arrives.
func pauseOf(s *Session) time.Duration {
	if next := s.Next(); !next.IsZero() {
		return min(hopInterval, time.Until(next))
	}
	return hopInterval
}

// finish ends the session as requested: by a notification, or by a handover.
func (p *peer) finish(conn *net.TCPConn, s *Session, in *reader) error {
	switch why := p.reason(); why {
	case handOver:
		if err := in.drain(s); err != nil {
			return err
		}
		s.KeepAlive(time.Now())
		_ = write(conn, s, closeTimeout) // the next process sends the rest
		fd, err := duplicate(conn)
		if err != nil {
			return err
		}
		p.saved.Socket, p.saved.Session = fd, s
	default:
		s.Close(why)
		return write(conn, s, closeTimeout)
	}
	return nil
}

func (p *peer) bfdState() bfd.State {
	link := p.bfd()
	if link == nil {
		return bfd.AdminDown
	}
	state, _ := link.State()
	return state
}

// routes returns the wanted routes with their next hops, and the families that have no next hop.
func (p *peer) routes(conn *net.TCPConn, s *Session) (routes map[netip.Prefix]netip.Addr, missing []string) {
	p.mu.Lock()
	prefixes, given := p.prefixes, p.hasRoutes
	p.mu.Unlock()
	if !given {
		return s.Announced, nil
	}
	hop4, hop6 := p.hops(localAddr(conn), s)
	routes = map[netip.Prefix]netip.Addr{}
	without := map[string]bool{}
	for _, prefix := range prefixes {
		hop, family := hop4, "IPv4"
		if prefix.Addr().Is6() {
			hop, family = hop6, "IPv6"
		}
		if !hop.IsValid() {
			if !without[family] {
				missing = append(missing, family)
			}
			without[family] = true
			continue
		}
		routes[prefix] = hop
	}
	return routes, missing
}

// follow records a session's state for the status, and emits an event when the session is established.
func (p *peer) follow(s *Session, missing []string) {
	p.mu.Lock()
	established := s.State == Established && p.state.State != string(Established)
	if p.state.State != string(s.State) {
		p.state.State, p.state.Since = string(s.State), time.Now()
	}
	p.state.VIPs = s.vips()
	p.state.Problems = p.routeProblems(s, missing)
	if established {
		p.tried = nil
		p.state.Sessions++
		p.state.Error, p.state.Do, p.state.Failed = "", "", time.Time{}
	}
	p.mu.Unlock()
	if established {
		p.speaker.note(terms.Event{Time: time.Now(), Kind: "bgp.up", Subject: p.config.Name(), Detail: fmt.Sprintf("AS %d", p.config.AS)})
	}
}

// routeProblems lists the families whose VIPs the router cannot get.
func (p *peer) routeProblems(s *Session, missing []string) (all []api.Problem) {
	if s.State != Established {
		return nil
	}
	for _, family := range missing {
		all = append(all, p.missingHop(family, s))
	}
	wanted := map[bool]bool{}
	for _, prefix := range p.prefixes {
		wanted[prefix.Addr().Is4()] = true
	}
	if wanted[true] && !s.IPv4 {
		all = append(all, p.refusedFamily("IPv4"))
	}
	if wanted[false] && !s.IPv6 {
		all = append(all, p.refusedFamily("IPv6"))
	}
	return all
}

func (p *peer) refusedFamily(family string) api.Problem {
	return api.Problem{Subject: p.subject(), Text: "accepts no " + family + " routes on this session",
		Do: "enable " + family + " unicast for this neighbor on the router (FRR: activate in its address-family; BIRD: a channel)"}
}

func (p *peer) subject() api.Subject { return api.AboutRouter.Named(p.config.Name()) }

// failed records why there is no session.
func (p *peer) failed(err error) {
	reported := &Error{Text: err.Error()}
	_ = errors.As(err, &reported)
	p.mu.Lock()
	was := p.state.State
	if was != connecting {
		p.state.Since = time.Now()
	}
	changed := p.state.Error != reported.Text
	p.state.State, p.state.VIPs, p.state.Problems = connecting, []netip.Addr{}, nil
	p.state.Error, p.state.Do, p.state.Failed = reported.Text, reported.Fix, time.Now()
	p.mu.Unlock()
	if was == string(Established) || changed {
		p.speaker.note(terms.Event{Time: time.Now(), Kind: "bgp.down", Subject: p.config.Name(), Detail: reported.Text})
	}
}

// bfdPatience is how long to wait for BFD to come up after connecting to the router.
const bfdPatience = 10 * time.Second

// status returns the session's state and problems.
func (p *peer) status() api.BGPPeer {
	link := p.bfd()
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.state
	s.Problems = append([]api.Problem{}, s.Problems...)
	if s.Error != "" {
		s.Problems = append(s.Problems, api.Problem{Subject: p.subject(), Text: "has no routes to this node: " + s.Error, Do: s.Do})
	}
	if link == nil {
		return s
	}
	state, err := link.State()
	s.BFD = state.String()
	var port *bfd.PortError
	switch {
	case errors.As(err, &port):
		s.Problems = append(s.Problems, api.Problem{Subject: p.subject(), Text: "does not detect a failure of this node: " + err.Error(),
			Do: fmt.Sprintf("find the program and stop it: ss -lunp 'sport = :%d'", port.Port)})
	case state != bfd.Up && s.State == string(Established) && time.Since(s.Since) > bfdPatience:
		text := "does not detect a failure of this node: BFD is " + state.String()
		if err != nil {
			text += ", " + err.Error()
		}
		s.Problems = append(s.Problems,
			api.Problem{Subject: p.subject(), Text: text, Do: "enable BFD for this neighbor on the router, or remove `bfd`"})
	}
	return s
}
