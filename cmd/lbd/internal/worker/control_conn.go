package worker

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"runtime"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/config"
)

// Protocol is the version of the control protocol. hello and its reply never change their
// format, so that any two versions can reject each other.
const Protocol = 1

// Time-outs of requests.
const (
	helloTimeout = 5 * time.Second // from the connect to the end of the handshake
	quickTimeout = 2 * time.Second // for operations that take a healthy worker microseconds
)

// Bounds of one message. The kernel accepts at most 253 descriptors at once.
const (
	maxMessage   = 64 << 20
	maxFDs       = 253
	writeTimeout = 10 * time.Second
)

// A message is 4 bytes of length, then JSON. Its descriptors travel with the first byte. A
// request has an Op. Its reply has the same ID and no Op.
type message struct {
	ID    uint64          `json:"id"`
	Op    string          `json:"op,omitempty"`
	Count int             `json:"fds,omitempty"`
	Fault *fault          `json:"fault,omitempty"`
	Body  json.RawMessage `json:"body,omitempty"`

	fds []int // received descriptors; the receiver of the message owns them
}

// fault is an error in a message. Errors in a configuration keep their positions.
type fault struct {
	Text   string        `json:"text"`
	Errors config.Errors `json:"errors,omitempty"`
}

func newFault(err error) *fault {
	var es config.Errors
	errors.As(err, &es)
	return &fault{Text: err.Error(), Errors: es}
}

func (f *fault) err() error {
	if len(f.Errors) > 0 && !slices.Contains(f.Errors, nil) {
		return f.Errors
	}
	return refusal(f.Text)
}

// refusal is an error that a worker reported, unlike an error of the connection.
type refusal string

func (r refusal) Error() string { return string(r) }

// conn is a control connection, on either side. The supervisor sends requests, and the
// worker replies. The only message that a worker sends by itself is "bye".
type conn struct {
	unix *net.UnixConn

	writing sync.Mutex // one message at a time on the socket

	mu      sync.Mutex // guards the three fields below
	pending map[uint64]chan message
	last    uint64
	err     error

	ended chan struct{} // closed when nothing more is read
}

func newConn(u *net.UnixConn) *conn {
	return &conn{unix: u, pending: map[uint64]chan message{}, ended: make(chan struct{})}
}

// call sends a request and waits for its reply. The caller owns the returned descriptors.
func (c *conn) call(ctx context.Context, op string, body any, fds []int, reply any) ([]int, error) {
	id, answer, err := c.expect()
	if err != nil {
		return nil, err
	}
	defer c.forget(id)
	if err := c.send(message{ID: id, Op: op}, body, fds); err != nil {
		return nil, fmt.Errorf("send %s: %w", op, err)
	}
	select {
	case m, ok := <-answer:
		if !ok {
			return nil, fmt.Errorf("%s: %w", op, c.failure())
		}
		err := m.into(reply)
		if err == nil && len(m.fds) > 0 && !returnsDescriptors(op) {
			err = fmt.Errorf("%w: %d descriptors in the reply to %s", errInvalid, len(m.fds), op)
		}
		if err != nil {
			closeAll(m.fds)
			return nil, err
		}
		return m.fds, nil
	case <-ctx.Done():
		return nil, fmt.Errorf("%s: no response: %w", op, ctx.Err())
	}
}

// into decodes and checks a message of a worker.
func (m message) into(reply any) error {
	if m.Fault != nil {
		return m.Fault.err()
	}
	if reply != nil && len(m.Body) > 0 {
		if err := json.Unmarshal(m.Body, reply); err != nil {
			return fmt.Errorf("%w: %w", errInvalid, err)
		}
	}
	return checkReply(reply)
}

func (c *conn) expect() (uint64, chan message, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return 0, nil, c.err
	}
	c.last++
	answer := make(chan message, 1)
	c.pending[c.last] = answer
	return c.last, answer, nil
}

// forget removes a call, and closes the descriptors of a late reply.
func (c *conn) forget(id uint64) {
	c.mu.Lock()
	answer := c.pending[id]
	delete(c.pending, id)
	c.mu.Unlock()
	if answer == nil {
		return
	}
	select {
	case m, ok := <-answer:
		if ok {
			closeAll(m.fds)
		}
	default:
	}
}

// over reports whether the connection has ended.
func (c *conn) over() bool {
	select {
	case <-c.ended:
		return true
	default:
		return false
	}
}

func (c *conn) failure() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// runReplies delivers replies to their callers until the connection ends, and other
// messages to unsolicited.
func (c *conn) runReplies(unsolicited func(message)) {
	defer close(c.ended)
	for {
		m, err := c.receive()
		if err != nil {
			c.fail(err)
			return
		}
		if m.Op != "" {
			unsolicited(m)
			closeAll(m.fds)
			continue
		}
		c.deliver(m)
	}
}

func (c *conn) deliver(m message) {
	c.mu.Lock()
	answer := c.pending[m.ID]
	delete(c.pending, m.ID)
	c.mu.Unlock()
	if answer == nil {
		closeAll(m.fds)
		return
	}
	answer <- m // the channel has room for one reply
}

func (c *conn) fail(err error) {
	if errors.Is(err, io.EOF) || errors.Is(err, net.ErrClosed) {
		err = errors.New("the connection to the worker ended")
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err == nil {
		c.err = err
	}
	for id, answer := range c.pending {
		delete(c.pending, id)
		close(answer)
	}
	c.unix.Close()
}

func (c *conn) close() { c.fail(net.ErrClosed) }

// send writes one message with its descriptors, which the caller still owns.
func (c *conn) send(m message, body any, fds []int) error {
	frame, err := encode(m, body, len(fds))
	if err != nil {
		return err
	}
	c.writing.Lock()
	defer c.writing.Unlock()
	if err := c.unix.SetWriteDeadline(time.Now().Add(writeTimeout)); err != nil {
		return err
	}
	var rights []byte
	if len(fds) > 0 {
		rights = unix.UnixRights(fds...)
	}
	n, _, err := c.unix.WriteMsgUnix(frame, rights, nil)
	if err == nil && n < len(frame) {
		_, err = c.unix.Write(frame[n:])
	}
	if err != nil {
		c.fail(err) // after a partial message the stream is unusable
	}
	runtime.KeepAlive(body) // keeps the memory of a packedConfig open until here
	return err
}

func encode(m message, body any, fds int) ([]byte, error) {
	if fds > maxFDs {
		return nil, fmt.Errorf("%d descriptors in one message; the limit is %d", fds, maxFDs)
	}
	m.Count = fds
	if body != nil {
		raw, err := json.Marshal(body)
		if err != nil {
			return nil, err
		}
		m.Body = raw
	}
	text, err := json.Marshal(m)
	if err != nil {
		return nil, err
	}
	if len(text) > maxMessage {
		return nil, fmt.Errorf("a message of %d bytes; the limit is %d", len(text), maxMessage)
	}
	return append(binary.BigEndian.AppendUint32(nil, uint32(len(text))), text...), nil
}

// errNoRoom: this process had no room for the descriptors of a message.
var errNoRoom = errors.New("too many open files: the kernel dropped descriptors of a message")

// receive reads one message, and nothing beyond it, so that descriptors belong to the right
// message. A message that lost descriptors has a Fault.
func (c *conn) receive() (message, error) {
	r := &fdReader{unix: c.unix}
	m, err := r.message()
	if err == nil && r.lost {
		closeAll(r.fds)
		m.Fault = newFault(errNoRoom)
		return m, nil
	}
	if err == nil && m.Count != len(r.fds) {
		err = fmt.Errorf("%d descriptors arrived with a message; expected %d", len(r.fds), m.Count)
	}
	if err != nil {
		closeAll(r.fds)
		return message{}, err
	}
	m.fds = r.fds
	return m, nil
}

// fdReader reads a stream socket, and collects the descriptors that arrive.
type fdReader struct {
	unix *net.UnixConn
	fds  []int
	lost bool // some descriptors were dropped
}

func (r *fdReader) message() (message, error) {
	var head [4]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return message{}, err
	}
	size := int64(binary.BigEndian.Uint32(head[:]))
	if size > maxMessage {
		return message{}, fmt.Errorf("%w of %d bytes; the limit is %d", errInvalid, size, maxMessage)
	}
	// The buffer grows with the received data, not with the announced length.
	var text bytes.Buffer
	if _, err := io.CopyN(&text, r, size); err != nil {
		return message{}, err
	}
	var m message
	if err := json.Unmarshal(text.Bytes(), &m); err != nil {
		return message{}, fmt.Errorf("read a message: %w: %w", errInvalid, err)
	}
	return m, nil
}

// Read implements io.Reader. The net package sets MSG_CMSG_CLOEXEC, so child processes
// inherit no received descriptor.
func (r *fdReader) Read(p []byte) (int, error) {
	oob := make([]byte, unix.CmsgSpace(maxFDs*4))
	n, oobn, flags, _, err := r.unix.ReadMsgUnix(p, oob)
	if oobn > 0 {
		if err := r.keep(oob[:oobn]); err != nil {
			return n, err
		}
	}
	r.lost = r.lost || flags&unix.MSG_CTRUNC != 0
	if err == nil && n == 0 && len(p) > 0 {
		return 0, io.EOF
	}
	return n, err
}

func (r *fdReader) keep(oob []byte) error {
	controls, err := unix.ParseSocketControlMessage(oob)
	if err != nil {
		return err
	}
	for i := range controls {
		fds, err := unix.ParseUnixRights(&controls[i])
		if err != nil {
			continue // credentials or another kind
		}
		r.fds = append(r.fds, fds...)
	}
	if len(r.fds) > maxFDs {
		return errors.New("more descriptors than one message can have")
	}
	return nil
}

func closeAll(fds []int) {
	for _, fd := range fds {
		unix.Close(fd)
	}
}

// peer returns the process on the other side, as the kernel reports it. On a dialled
// connection that is the last caller of listen(2), which is why a worker calls it again on
// the inherited socket.
func peer(u *net.UnixConn) (*unix.Ucred, error) {
	raw, err := u.SyscallConn()
	if err != nil {
		return nil, err
	}
	var cred *unix.Ucred
	var inner error
	if err := raw.Control(func(fd uintptr) {
		cred, inner = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
	}); err != nil {
		return nil, err
	}
	return cred, inner
}

// quick calls an operation that needs little work.
func (c *conn) quick(ctx context.Context, op string, body any, fds []int, reply any) ([]int, error) {
	ctx, cancel := context.WithTimeout(ctx, quickTimeout)
	defer cancel()
	return c.call(ctx, op, body, fds, reply)
}
