package tlsconn

import (
	"bytes"
	"crypto/tls"
	"io"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/tlsrecord"
)

func TestRecordsBeginSmallAndThenAreFull(t *testing.T) {
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		client, server := configs(version)
		server.SessionTicketsDisabled = true
		e := connect(startLoop(t), false, true, client, server)
		e.run(func() { e.c.Write(make([]byte, 200_000)); e.c.CloseWrite() })
		var sizes []int
		for wire := must(io.ReadAll(e.file)); len(wire) > 0; wire = wire[sizes[len(sizes)-1]:] {
			sizes = append(sizes, tlsrecord.HeaderSize+tlsrecord.Missing(wire[:tlsrecord.HeaderSize]))
		}
		whole := sizes[:len(sizes)-2] // without the rest and close_notify
		if whole[0] > 2*1208 || !slices.IsSorted(whole) || len(whole) > 20 || whole[len(whole)-1] < recordSize {
			t.Errorf("version %#x: records of %v bytes", version, sizes)
		}
		e.close()
	}
}

// Other threads read the body of a cached response at the same time.
func TestWriteDoesNotChangeSharedMemory(t *testing.T) {
	shared := must(unix.Mmap(-1, 0, 1<<16, unix.PROT_READ, unix.MAP_ANON|unix.MAP_PRIVATE))
	defer unix.Munmap(shared)
	client, server := configs(tls.VersionTLS13)
	e := connect(startLoop(t), false, true, client, server)
	defer e.close()
	e.run(func() { e.c.Write(shared[:50_000]); e.c.CloseWrite() })
	if got := must(io.ReadAll(e.peer)); !bytes.Equal(got, shared[:50_000]) {
		t.Errorf("the peer read %d bytes, or others", len(got))
	}
}

// sealed returns what the peer sends for data, and then for last, before the loop reads any of it.
func (e *end) sealed(data []byte, last func() error) (wire []byte) {
	e.run(func() {
		must(e.peer.Write(data))
		must(0, last())
		wire = make([]byte, loop.MaxIO)
		wire = wire[:must(unix.Read(e.c.raw.FD(), wire))]
	})
	return wire
}

func TestOneReadIsOneCallAndTheEndWaitsForResume(t *testing.T) {
	for name, isEOF := range map[string]bool{"close_notify": true, "a forged record": false} {
		client, server := configs(tls.VersionTLS13)
		e := connect(startLoop(t), false, true, client, server)
		last := e.peer.CloseWrite
		if !isEOF {
			last = func() error { _, err := e.file.Write(append([]byte{23, 3, 3, 0, 30}, make([]byte, 30)...)); return err }
		}
		data := bytes.Repeat([]byte("0123456"), 9000)
		wire := e.sealed(data, last)
		e.run(func() {
			e.pauses = true
			e.c.Received(wire[:100]) // an incomplete record
			e.c.Received(append(wire[100:], "surplus"...))
			if e.calls != 1 || !bytes.Equal(e.received, data) || len(e.ended) > 0 || e.c.CanDetach() != isEOF {
				t.Errorf("%s: %d calls with %d bytes, then %v", name, e.calls, len(e.received), e.ended)
			}
			if isEOF {
				e.move()
			}
			e.c.Resume()
		})
		e.await("the end", func() bool { return len(e.ended) > 0 })
		if len(e.ended) != 1 || (e.ended[0] == io.EOF) != isEOF || e.calls != 1 {
			t.Errorf("%s: ended with %v after %d calls", name, e.ended, e.calls)
		}
		e.close()
	}
}
