package control

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/config"
)

// pair returns both ends of a control connection.
func pair(t testing.TB) (a, b *Conn) {
	t.Helper()
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		t.Fatal(err)
	}
	var ends [2]*Conn
	for i, fd := range fds {
		f := os.NewFile(uintptr(fd), "pair")
		c, err := net.FileConn(f)
		f.Close()
		if err != nil {
			t.Fatal(err)
		}
		ends[i] = NewConn(c.(*net.UnixConn))
		t.Cleanup(ends[i].Close)
	}
	return ends[0], ends[1]
}

// sent returns a file to send, and a function that counts its open descriptors. Earlier
// tests may still close other descriptors.
func sent(t *testing.T) (*os.File, func() int) {
	t.Helper()
	f, err := os.CreateTemp(t.TempDir(), "sent")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return f, func() (n int) {
		fds, err := os.ReadDir("/proc/self/fd")
		if err != nil {
			t.Fatal(err)
		}
		for _, fd := range fds {
			if target, _ := os.Readlink("/proc/self/fd/" + fd.Name()); target == f.Name() {
				n++
			}
		}
		return n
	}
}

func TestDescriptorsArriveWithTheirMessage(t *testing.T) {
	a, b := pair(t)
	file, count := sent(t)
	many := make([]int, MaxFDs)
	for i := range many {
		many[i] = int(file.Fd())
	}
	go func() {
		a.Send(Message{ID: 1, Op: "few"}, strings.Repeat("x", 1<<20), many[:2]) // exceeds the buffer of the socket
		a.Send(Message{ID: 2, Op: "none"}, nil, nil)
		a.Send(Message{ID: 3, Op: "many"}, nil, many)
	}()
	for _, want := range []struct {
		op  string
		fds int
	}{{"few", 2}, {"none", 0}, {"many", MaxFDs}} {
		m, err := b.Receive()
		if err != nil {
			t.Fatal(err)
		}
		if m.Op != want.op || len(m.Fds) != want.fds {
			t.Errorf("%s came with %d descriptors, want %s with %d", m.Op, len(m.Fds), want.op, want.fds)
		}
		for _, fd := range m.Fds {
			if flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0); err != nil || flags&unix.FD_CLOEXEC == 0 {
				t.Fatalf("descriptor %d would be inherited (%v)", fd, err)
			}
		}
		CloseAll(m.Fds)
	}
	if n := count(); n != 1 {
		t.Errorf("the file is open %d times", n)
	}
}

func TestBadFramesAreRefusedAndTheirDescriptorsClosed(t *testing.T) {
	file, count := sent(t)
	size := func(n uint32, text string) []byte { return append(binary.BigEndian.AppendUint32(nil, n), text...) }
	for _, c := range []struct {
		name  string
		frame []byte
		fds   int
	}{
		{"too large", size(maxMessage+1, ""), 0},
		{"cut", size(100, `{"id":1`), 0},
		{"no JSON", size(4, "abcd"), 1},
		{"unannounced descriptors", size(2, "{}"), 1},
		{"announced ones are missing", size(9, `{"fds":2}`), 1},
	} {
		a, b := pair(t)
		var rights []byte
		if c.fds > 0 {
			rights = unix.UnixRights(int(file.Fd()))
		}
		if _, _, err := a.Unix.WriteMsgUnix(c.frame, rights, nil); err != nil {
			t.Fatal(err)
		}
		a.Unix.CloseWrite()
		if m, err := b.Receive(); err == nil {
			t.Errorf("%s: accepted as %+v", c.name, m)
		}
		if n := count(); n != 1 {
			t.Errorf("%s: the file is open %d times", c.name, n)
		}
	}
	a, _ := pair(t)
	if err := a.Send(Message{}, nil, make([]int, MaxFDs+1)); err == nil {
		t.Error("too many descriptors were sent")
	}
}

func TestACallEndsWithItsReplyItsTimeoutOrItsConnection(t *testing.T) {
	a, b := pair(t)
	go a.RunReplies(func(Message) {})

	go func() {
		m, _ := b.Receive()
		b.Send(Message{ID: m.ID, Fault: NewFault(config.Errors{{Code: "LB1", Line: 7, Message: "no"}})}, nil, nil)
	}()
	var es config.Errors
	if _, err := a.Call(t.Context(), "one", nil, nil, nil); !errors.As(err, &es) || es[0].Line != 7 {
		t.Errorf("error %v, want the document's with its line", err)
	}

	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	if _, err := a.Call(ctx, "two", nil, nil, nil); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("error %v, want a timeout", err)
	}

	go func() { b.Receive(); b.Receive(); b.Close() }()
	if _, err := a.Call(t.Context(), "three", nil, nil, nil); err == nil ||
		!strings.Contains(err.Error(), "connection to the worker ended") {
		t.Errorf("error %v, want the end of the connection", err)
	}
	if _, err := a.Call(t.Context(), "four", nil, nil, nil); err == nil {
		t.Error("a call on an ended connection succeeded")
	}
}

func FuzzReceive(f *testing.F) {
	good, _ := encode(Message{ID: 1, Op: OpPing}, Pong{LoopAges: []int64{1}}, 0)
	f.Add(good)
	f.Add([]byte{0, 0, 0, 2, '{', '}'})
	f.Add([]byte{0xff, 0xff, 0xff, 0xff})
	f.Fuzz(func(t *testing.T, bytes []byte) {
		if len(bytes) > 1<<16 {
			return // exceeds the buffer of the socket
		}
		a, b := pair(t)
		a.Unix.Write(bytes)
		a.Unix.CloseWrite()
		for {
			m, err := b.Receive()
			if err != nil {
				return
			}
			CloseAll(m.Fds)
		}
	})
}

func TestAFailedRequestDoesNotDiscardTheLastMessageOfAWorker(t *testing.T) {
	t.Parallel()
	supervisor, worker := pair(t)
	if err := worker.Send(Message{Op: OpBye}, nil, nil); err != nil {
		t.Fatal(err)
	}
	worker.Close()
	if supervisor.Send(Message{ID: 1, Op: OpStats}, nil, nil) == nil {
		t.Fatal("a request to a closed socket succeeds")
	}
	last := make(chan Message, 1)
	go supervisor.RunReplies(func(m Message) { last <- m })
	if _, err := supervisor.Call(t.Context(), OpDetach, nil, nil, nil); err == nil || len(last) != 1 {
		t.Errorf("the next call returns %v after %d messages, want an error after the last message", err, len(last))
	}
}
