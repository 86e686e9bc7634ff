// Package reuseport keeps a QUIC connection with its worker. The kernel spreads UDP packets over sockets by a hash
// of their addresses, so a connection would break whenever a worker starts or a client changes its network.
//
//	number, err := group.Add(fd) // the worker puts this number into its connection IDs
//	err = group.SetLive(numbers) // these sockets get new connections
//
// The sockets of one UDP address form a group, as SO_REUSEPORT defines it. A program in the kernel (bpf/reuseport.c)
// reads the connection ID of each packet, and selects the socket that it names. Packets that begin a connection go to
// the live sockets only, so old workers keep their connections while new workers get the new ones. The program and its
// maps exist as long as any of the sockets is open, even if no process manages them.
package reuseport

import (
	"errors"
	"fmt"
	"slices"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/rlimit"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/quicid"
)

// Group steers the packets of one UDP address. Its methods must not be called concurrently.
type Group struct {
	objects bpf.ReuseportObjects
	bind    bpf.QUICBind
}

// Open loads the BPF program for an address. To take over an earlier process's group, pass the file descriptors of its
// maps (see Descriptors); Open takes ownership of them. Pass none if the address has no sockets yet.
func Open(descriptors []int) (*Group, error) {
	spec, err := bpf.ReuseportSpec()
	if err != nil {
		return nil, err
	}
	_ = rlimit.RemoveMemlock() // needed before Linux 5.11; if it fails, loading reports that
	maps, err := adopt(descriptors)
	defer func() {
		for _, m := range maps {
			m.Close()
		}
	}()
	if err != nil {
		return nil, err
	}
	g := new(Group)
	if err := spec.LoadAndAssign(&g.objects, &ebpf.CollectionOptions{MapReplacements: maps}); err != nil {
		return nil, fmt.Errorf("load the program that steers QUIC packets: %w", err)
	}
	if err := g.objects.QuicBind.Lookup(uint32(0), &g.bind); err != nil {
		g.Close()
		return nil, fmt.Errorf("read the map of live QUIC sockets: %w", err)
	}
	// Do not trust the count. An adopted map comes from a worker, which could have written anything into it.
	g.bind.Live = min(g.bind.Live, uint64(len(g.bind.Socket)))
	return g, nil
}

var mapNames = []string{"quic_sockets", "quic_bind"}

// adopt opens the maps whose descriptors came from Descriptors. The caller must close the returned maps, even after an
// error.
func adopt(descriptors []int) (map[string]*ebpf.Map, error) {
	maps := map[string]*ebpf.Map{}
	var errs []error
	if n := len(descriptors); n != 0 && n != len(mapNames) {
		errs = append(errs, fmt.Errorf("%d descriptors for the maps of QUIC sockets; expected %d", n, len(mapNames)))
	}
	for i, fd := range descriptors {
		if i >= len(mapNames) {
			unix.Close(fd)
			continue
		}
		m, err := ebpf.NewMapFromFD(fd) // takes ownership of fd, even if it fails
		if err != nil {
			errs = append(errs, fmt.Errorf("open a map of QUIC sockets: %w", err))
			continue
		}
		maps[mapNames[i]] = m
	}
	return maps, errors.Join(errs...)
}

// Descriptors returns the maps in the order that Open expects. A worker keeps duplicates of
// them for the next supervisor.
func (g *Group) Descriptors() []int {
	return []int{g.objects.QuicSockets.FD(), g.objects.QuicBind.FD()}
}

// SetKey installs a key for decoding connection IDs. The second argument is this node's number in the IDs made with
// that key. A group holds one key per key.Number. The other keys stay installed, so their IDs stay valid.
func (g *Group) SetKey(key quicid.Key, node uint32) error {
	k := bpf.QUICKey{Hash: key.Hash, Node: uint64(node)}
	if g.bind.Key[key.Number] == k {
		return nil
	}
	g.bind.Key[key.Number] = k
	return g.write()
}

// Add adds a bound socket to the group, and returns the number that identifies the socket in connection IDs. The socket
// gets no new connections until that number is passed to SetLive. The kernel removes the socket when its last
// descriptor is closed; only then is its number used again.
func (g *Group) Add(fd int) (uint16, error) {
	// Attach the program every time. The kernel drops it when the last socket of a group closes, and an adopted group
	// may still run the program of another lbd version.
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ATTACH_REUSEPORT_EBPF, g.objects.SteerQuic.FD()); err != nil {
		return 0, fmt.Errorf("attach the program that steers QUIC packets: %w", err)
	}
	for number := range uint32(bpf.QUICSockets) {
		err := g.objects.QuicSockets.Update(number, uint64(fd), ebpf.UpdateNoExist)
		if err == nil {
			return uint16(number), nil
		}
		if !errors.Is(err, ebpf.ErrKeyExist) {
			return 0, fmt.Errorf("register a QUIC socket: %w", err)
		}
	}
	return 0, fmt.Errorf("the address has more than %d QUIC sockets", bpf.QUICSockets)
}

// SetLive replaces the list of sockets that accept new connections.
func (g *Group) SetLive(numbers []uint16) error {
	n := copy(g.bind.Socket[:], numbers)
	g.bind.Live = uint64(n)
	return g.write()
}

// Live returns the sockets that accept new connections.
func (g *Group) Live() []uint16 { return slices.Clone(g.bind.Socket[:g.bind.Live]) }

// write stores g.bind in the kernel's map. The BPF program may see a partial update, which is harmless because every
// entry names either an old or a new socket.
func (g *Group) write() error {
	if err := g.objects.QuicBind.Put(uint32(0), g.bind); err != nil {
		return fmt.Errorf("write the map of live QUIC sockets: %w", err)
	}
	return nil
}

// Close releases the descriptors. The kernel keeps steering.
func (g *Group) Close() error { return g.objects.Close() }
