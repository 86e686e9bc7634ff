package supervisor

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/daemon/internal/listen"
	"github.com/cirque-lb/lb/daemon/internal/reuseport"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/proxy"
	"github.com/cirque-lb/lb/internal/quicid"
)

// HTTP/3 needs UDP sockets. Each worker thread has its own socket per address, and reads that socket until the thread's
// last connection has ended, even after an upgrade. The supervisor opens these sockets but keeps no copy. If a worker
// crashes, its sockets therefore close and its packets reach other threads, which can tell the clients that the
// connections are gone.

// datagramBind is an address on which HTTP/3 is served. Only the runAssign goroutine uses a datagramBind.
type datagramBind struct {
	name     netip.AddrPort   // as configured
	actual   netip.AddrPort   // if the configured port is 0, holds the port that was assigned
	steering *reuseport.Group // if nil, the workers forward packets to each other
	live     []uint16         // numbers of the sockets that accept new connections
}

// checkDatagrams returns an error if another program uses the UDP port of a new HTTP/3 listener. The caller holds mu.
func (sv *Supervisor) checkDatagrams(l *config.Listener) error {
	if !l.HTTP3 || sv.usesDatagrams(l.Bind) {
		return nil
	}
	fd, err := listen.BindSocket(listen.Endpoint{Bind: l.Bind, Datagrams: true}, false)
	if errors.Is(err, unix.EAFNOSUPPORT) {
		return nil // no IPv6, so assignDatagrams falls back on IPv4, as for TCP
	}
	if err != nil {
		return listen.ExplainBind(listen.Endpoint{Bind: l.Bind, Datagrams: true}, err)
	}
	unix.Close(fd)
	return nil
}

// usesDatagrams reports whether workers of this node have a UDP socket that overlaps the address.
func (sv *Supervisor) usesDatagrams(name netip.AddrPort) bool {
	for _, w := range sv.allWorkers() {
		for _, s := range w.datagrams {
			if s.Actual.Port() == name.Port() && listen.Overlap(s.Actual.Addr(), name.Addr()) {
				return true
			}
		}
	}
	return false
}

// datagramRetry is the retry delay after assignDatagrams fails.
const datagramRetry = time.Second

// assignDatagrams gives every worker its UDP sockets, then directs new connections to the threads
// that serve.
func (sv *Supervisor) assignDatagrams() {
	sv.mu.Lock()
	u, secret := sv.update, sv.state.value.QUICSecret
	if u == nil || u.Config == nil || sv.current == nil || sv.held.Load() {
		sv.mu.Unlock()
		return
	}
	want := sv.datagramListeners()
	var ready []*worker
	for _, w := range sv.allWorkers() {
		if w.readiness().ready && w.generation == u.Generation {
			ready = append(ready, w)
		}
	}
	sv.mu.Unlock()
	if len(want) > 0 && secret == nil { // wait for SetState to deliver the secret
		return
	}
	var errs []error
	for _, l := range want {
		errs = append(errs, sv.serveDatagrams(l, ready, proxy.ConnectionIDs{Secret: secret, Node: quicid.Node(secret, u.Config.Node.Name)}))
	}
	for _, w := range ready {
		errs = append(errs, sv.closeDatagrams(w, want))
	}
	sv.noteDatagrams(errors.Join(errs...))
}

// serveDatagrams opens a listener's sockets for the workers that lack them. It also replaces sockets that use an older
// secret, because the fast path cannot decode connection IDs made with that secret.
func (sv *Supervisor) serveDatagrams(l *config.Listener, ready []*worker, ids proxy.ConnectionIDs) error {
	b := sv.datagramBind(l.Bind)
	var errs []error
	if b.steering != nil {
		errs = append(errs, b.steering.SetKey(quicid.NewKey(ids.Secret), ids.Node))
	}
	for _, w := range ready {
		if s, ok := w.datagrams[l.Bind]; !ok || s.Listener != l.Name || s.Node != ids.Node {
			errs = append(errs, sv.openDatagrams(w, b, l.Name, ids))
		}
	}
	return errors.Join(append(errs, sv.setLiveDatagrams(b))...)
}

func (sv *Supervisor) noteDatagrams(err error) {
	if sv.ctx.Err() != nil {
		return
	}
	if err == nil {
		sv.note("http3", "")
		return
	}
	sv.note("http3", "HTTP/3 is not served on all threads: "+api.Public(err))
	time.AfterFunc(datagramRetry, func() { wake(sv.reassign) })
}

// datagramListeners returns the open listeners with HTTP/3. The caller holds mu.
func (sv *Supervisor) datagramListeners() (all []*config.Listener) {
	for _, l := range sv.update.Config.Listeners {
		if l.HTTP3 && sv.group(l.Bind) != nil {
			all = append(all, l)
		}
	}
	return all
}

// datagramBind returns an address's entry in sv.datagrams, and adds the entry if it is missing.
func (sv *Supervisor) datagramBind(name netip.AddrPort) *datagramBind {
	at := slices.IndexFunc(sv.datagrams, func(b *datagramBind) bool { return b.name == name })
	if at < 0 {
		at = len(sv.datagrams)
		sv.datagrams = append(sv.datagrams, sv.newDatagramBind(name, name, nil))
	}
	return sv.datagrams[at]
}

// newDatagramBind loads the BPF program that steers packets to an address's sockets. To take over from an earlier
// supervisor, pass the descriptors of its BPF maps.
func (sv *Supervisor) newDatagramBind(name, actual netip.AddrPort, descriptors []int) *datagramBind {
	b := &datagramBind{name: name, actual: actual}
	var err error
	b.steering, err = reuseport.Open(descriptors)
	if err != nil && descriptors != nil {
		sv.options.Log.Warn("HTTP/3 connections of old workers may end, because this lbd cannot steer their packets",
			"bind", name, "err", err)
		b.steering, err = reuseport.Open(nil)
	}
	if err != nil {
		b.steering = nil
		sv.options.Log.Info("workers forward HTTP/3 packets to each other, because lbd cannot load the BPF program that steers them",
			"bind", name, "err", err)
	} else {
		b.live = b.steering.Live()
	}
	return b
}

// openDatagrams opens one worker's sockets for an address, replacing any sockets that the worker already has there.
func (sv *Supervisor) openDatagrams(w *worker, b *datagramBind, listener string, ids proxy.ConnectionIDs) error {
	r := control.DatagramRequest{
		DatagramSockets: control.DatagramSockets{Bind: b.name, Listener: listener, Node: ids.Node}, Secret: ids.Secret,
	}
	var fds []int
	defer func() { control.CloseAll(fds) }()
	for range min(w.set.threads, control.MaxFDs-2) {
		fd, number, err := b.openSocket()
		if err != nil {
			return err
		}
		fds = append(fds, fd)
		r.Numbers = append(r.Numbers, number)
	}
	r.Actual = b.actual
	all := slices.Clone(fds)
	if b.steering != nil {
		all = append(all, b.steering.Descriptors()...)
	}
	if _, err := w.conn.Quick(sv.ctx, control.OpDatagrams, r, all, nil); err != nil {
		return fmt.Errorf("pass UDP sockets to worker %s: %w", w.name(), err)
	}
	sv.mu.Lock()
	defer sv.mu.Unlock()
	w.setDatagrams(r.DatagramSockets)
	return nil
}

// setDatagrams records the sockets that a worker has. The caller holds Supervisor.mu.
func (w *worker) setDatagrams(s control.DatagramSockets) {
	if w.datagrams == nil {
		w.datagrams = map[netip.AddrPort]control.DatagramSockets{}
	}
	w.datagrams[s.Bind] = s
}

// openSocket adds a socket to the group. The socket gets no new connections until it is made live.
func (b *datagramBind) openSocket() (fd int, number uint16, err error) {
	fd, err = listen.BindSocket(listen.Endpoint{Bind: b.actual, Datagrams: true}, true)
	if errors.Is(err, unix.EAFNOSUPPORT) && b.actual.Addr() == netip.IPv6Unspecified() {
		b.actual = netip.AddrPortFrom(netip.IPv4Unspecified(), b.actual.Port()) // no IPv6, so fall back on IPv4, as for TCP
		fd, err = listen.BindSocket(listen.Endpoint{Bind: b.actual, Datagrams: true}, true)
	}
	if err != nil {
		return -1, 0, listen.ExplainBind(listen.Endpoint{Bind: b.actual, Datagrams: true}, err)
	}
	b.actual, err = listen.LocalAddr(fd)
	if err == nil && b.steering != nil {
		number, err = b.steering.Add(fd)
	}
	if err != nil {
		unix.Close(fd)
		return -1, 0, fmt.Errorf("open a UDP socket for %s: %w", b.name, err)
	}
	return fd, number, nil
}

// setLiveDatagrams directs new connections to the serving threads. If no thread is serving, the previous list stays in
// force.
func (sv *Supervisor) setLiveDatagrams(b *datagramBind) error {
	var live []uint16
	sv.mu.Lock()
	for _, s := range sv.current.positions {
		ready := s.worker.readiness()
		if !ready.ready {
			continue
		}
		for thread, number := range s.worker.datagrams[b.name].Numbers {
			if ready.serves(thread) {
				live = append(live, number)
			}
		}
	}
	sv.mu.Unlock()
	if b.steering == nil || len(live) == 0 || slices.Equal(live, b.live) {
		return nil
	}
	if err := b.steering.SetLive(live); err != nil {
		return err
	}
	b.live = live
	return nil
}

// closeDatagrams tells a worker to close its sockets for addresses that no longer serve HTTP/3.
func (sv *Supervisor) closeDatagrams(w *worker, want []*config.Listener) error {
	var errs []error
	for name, s := range w.datagrams {
		if s.Listener == "" || slices.ContainsFunc(want, func(l *config.Listener) bool { return l.Bind == name }) {
			continue
		}
		_, err := w.conn.Quick(sv.ctx, control.OpDatagrams,
			control.DatagramRequest{DatagramSockets: control.DatagramSockets{Bind: name}}, nil, nil)
		if err != nil {
			errs = append(errs, fmt.Errorf("close the UDP sockets of worker %s: %w", w.name(), err))
			continue
		}
		sv.mu.Lock()
		s.Listener, s.Numbers = "", nil // keep the entry, since the worker may still read the sockets
		w.setDatagrams(s)
		sv.mu.Unlock()
	}
	return errors.Join(errs...)
}

// recoverDatagrams takes over an earlier supervisor's steering programs, using the descriptors that the workers hold.
func (sv *Supervisor) recoverDatagrams(ctx context.Context, current []foundWorker) {
	for _, w := range current {
		for _, s := range w.hello.Datagrams {
			if slices.ContainsFunc(sv.datagrams, func(b *datagramBind) bool { return b.name == s.Bind }) {
				continue
			}
			fds, err := w.worker.conn.Quick(ctx, control.OpSteering, s.Bind, nil, nil)
			if err != nil {
				sv.options.Log.Warn("take over the UDP sockets of a worker", "worker", w.worker.name(), "err", err)
				continue
			}
			sv.datagrams = append(sv.datagrams, sv.newDatagramBind(s.Bind, s.Actual, fds))
		}
	}
}
