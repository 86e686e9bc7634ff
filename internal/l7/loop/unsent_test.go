package loop

import (
	"io"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestTheUnsentLimitFollowsTheRate(t *testing.T) {
	var rate outputRate
	var now time.Duration
	var written uint64
	for _, step := range []struct{ megabitsPerSecond, limit int }{
		{1, maxUnsent}, {100, maxUnsent}, {300, 256 << 10}, {10_000, 1 << 20}, {0, maxUnsent}, {1000, 1 << 20}, {50, maxUnsent},
	} {
		for i := range 3_000_000 { // both marks wrap around
			now, written = now+time.Millisecond, written+uint64(step.megabitsPerSecond)*125
			rate.update(now, written)
			if i > 100 && rate.limit() != step.limit {
				t.Fatalf("after %d ms at %d Mbit/s the limit is %d, want %d", i, step.megabitsPerSecond, rate.limit(), step.limit)
			}
		}
	}
}

func TestThePacedLimitFollowsTheNetworkAndThePeer(t *testing.T) {
	for _, c := range []struct{ megabitsPerSecond, window, limit int }{
		{0, 1 << 20, MinUnsent}, {10, 1 << 20, MinUnsent}, {50, 1 << 20, 32 << 10}, {100, 1 << 20, 64 << 10},
		{10_000, 1 << 20, maxUnsent}, {10_000, 0, MinUnsent},
	} {
		rate := outputRate{
			doublings: pacedDoublings(&unix.TCPInfo{Pacing_rate: uint64(c.megabitsPerSecond) * 125_000, Snd_wnd: uint32(c.window)}),
		}
		rate.update(time.Second, 0)
		if rate.limit() != c.limit {
			t.Errorf("%+v: got %d", c, rate.limit())
		}
	}
}

func TestTheKnownRoomIsWhatIsLeftOfTheReportedOne(t *testing.T) {
	for start := uint64(0); start < 40<<20; start += 99_991 {
		for _, reported := range []int{0, 1000, MaxIO, 700_000, 1 << 20} {
			var rate outputRate
			rate.noteRoom(start, reported)
			for n := 0; n < 8<<20; n += 50_021 {
				left, known := max(0, reported-n), max(0, rate.knownRoom(start+uint64(n)))
				if known > left || known <= left-roomUnit {
					t.Fatalf("room for %d at %d, then %d written: %d are known, want about %d", reported, start, n, known, left)
				}
			}
		}
	}
}

func TestTheKernelGetsTheUnsentLimitAndAHandoverResetsIt(t *testing.T) {
	l := startLoop(t)
	r, peer := acceptedPair(t, l)
	defer peer.Close()
	runOn(t, l, func() {
		c := &r.conn
		limit := func() int { n, _ := unix.GetsockoptInt(c.FD(), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT); return n }
		_ = unix.SetsockoptInt(c.FD(), unix.SOL_SOCKET, unix.SO_SNDBUF, 20_000)
		c.rate.period, c.written = uint8(l.now/ratePeriod)-1, 8<<20
		if room := c.Room(); limit() != 1<<20 || room != 40_000 {
			t.Errorf("a fast connection with a send buffer of 40000 bytes has the limit %d and room for %d", limit(), room)
		}
		c.Write([]byte("head"))
		if c.Room() != 40_000-4 {
			t.Errorf("room for %d bytes behind 4 buffered ones", c.Room())
		}
		fd, _ := c.HandOver()
		defer unix.Close(fd)
		if limit() != maxUnsent {
			t.Errorf("the limit is %d after the handover", limit())
		}
	})
}

// close(2) with unread input sends a RST, and discards what the kernel has withheld for the FIN.
func TestFinishSendsTheLastBytesDespiteUnreadInput(t *testing.T) {
	for _, unread := range []string{"", "more"} {
		l := startLoop(t)
		r, peer := acceptedPair(t, l)
		defer peer.Close()
		runOn(t, l, func() {
			io.WriteString(peer, unread)
			r.conn.Write([]byte("response"))
			r.conn.Finish()
		})
		if got := read(t, peer, 8); got != "response" {
			t.Errorf("got %q", got)
		}
		if _, err := peer.Read(make([]byte, 1)); unread == "" && err != io.EOF {
			t.Errorf("got %v, want the FIN", err)
		}
	}
}
