package loop

import (
	"bytes"
	"crypto/rand"
	"io"
	"math"
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// forwarder passes the input of one connection to another. Its output buffer has no limit.
type forwarder struct {
	*recorder // the connection that is read
	to        *recorder
	spliced   int
}

func (f *forwarder) Received(p []byte)                { f.to.conn.Write(p) }
func (f *forwarder) SpliceTarget() (Transport, int64) { return &f.to.conn, math.MaxInt64 }
func (f *forwarder) Spliced(n int)                    { f.spliced += n }

// forward returns a forwarder that splices from its first read on.
func forward(t *testing.T, l *Loop, from, to *recorder) *forwarder {
	f := &forwarder{recorder: from, to: to}
	runOn(t, l, func() {
		to.events = make(chan string, 1000) // for Writable
		from.conn.SetUser(f)
		from.conn.splices = splicesAhead
	})
	return f
}

// transfer sends random bytes, and compares them to those that arrive.
func transfer(t *testing.T, sender, receiver net.Conn, n int) {
	t.Helper()
	sent, got := make([]byte, n), make([]byte, n)
	rand.Read(sent)
	sender.SetDeadline(time.Now().Add(time.Minute))
	receiver.SetDeadline(time.Now().Add(time.Minute))
	if _, err := sender.Write(sent); err != nil { // the receiver reads afterwards, so that output blocks
		t.Fatal(err)
	}
	if n, err := io.ReadFull(receiver, got); err != nil || !bytes.Equal(got, sent) {
		t.Fatalf("%d of %d bytes arrived, or others: %v", n, len(sent), err)
	}
}

func TestSplicedBytesArriveInOrderAndAreCounted(t *testing.T) {
	for _, name := range []string{"TCP", "unix sockets", "no pipe"} {
		t.Run(name, func(t *testing.T) {
			l := startLoop(t)
			from, to := new(recorder), new(recorder)
			var sender, receiver net.Conn
			if name == "unix sockets" {
				sender, receiver = pair(t, l, from), pair(t, l, to)
			} else {
				from, sender = acceptedPair(t, l)
				to, receiver = acceptedPair(t, l)
			}
			defer sender.Close()
			defer receiver.Close()
			if name == "no pipe" {
				runOn(t, l, func() { l.pipe.retryAt = math.MaxInt64 })
			}
			f := forward(t, l, from, to)
			const size = 8 << 20
			transfer(t, sender, receiver, size)
			runOn(t, l, func() {
				if to.conn.Written() != size || (f.spliced > 0) == (name == "no pipe") {
					t.Errorf("%d bytes written, %d spliced", to.conn.Written(), f.spliced)
				}
			})
		})
	}
}

// Behind urgent data, splice(2) returns EAGAIN, or 0 after a FIN.
func TestUrgentDataNeitherStopsNorEndsASplice(t *testing.T) {
	l := startLoop(t)
	from, sender := acceptedPair(t, l)
	to, receiver := acceptedPair(t, l)
	defer receiver.Close()
	forward(t, l, from, to)
	runOn(t, l, func() {
		io.WriteString(sender, "before ")
		raw, _ := sender.SyscallConn()
		raw.Control(func(fd uintptr) { unix.Sendto(int(fd), []byte("!"), unix.MSG_OOB, nil) })
		io.WriteString(sender, "behind")
		sender.Close()
	})
	from.want(t, "EOF")
	runOn(t, l, to.conn.Finish)
	if got, _ := io.ReadAll(receiver); string(got) != "before behind" {
		t.Errorf("got %q", got)
	}
}

func TestResetsThatASpliceDetectsAreErrors(t *testing.T) {
	l := startLoop(t)
	from, sender := acceptedPair(t, l)
	to, receiver := acceptedPair(t, l)
	forward(t, l, from, to)
	runOn(t, l, func() {
		io.WriteString(sender, "for the first receiver")
		reset(receiver)
		for _, c := range []*Conn{&from.conn, &to.conn} {
			for fds := []unix.PollFd{{Fd: c.fd, Events: unix.POLLIN}}; fds[0].Revents == 0; {
				unix.Poll(fds, -1)
			}
		}
		from.conn.read()
	})
	to.want(t, "reset")

	to, receiver = acceptedPair(t, l)
	defer receiver.Close()
	forward(t, l, from, to)
	transfer(t, sender, receiver, 100) // the pipe has kept nothing
	reset(sender)
	from.want(t, "reset")
}
