package quic

import (
	"testing"
	"time"
)

// manualLoop runs a posted function when the test receives it.
type manualLoop struct {
	posted chan func()
	now    time.Duration
}

func (l *manualLoop) Post(f func())             { l.posted <- f }
func (l *manualLoop) Append(b, p []byte) []byte { return append(b, p...) }
func (l *manualLoop) Recycle([]byte)            {}
func (l *manualLoop) Now() time.Duration        { return l.now }
func (l *manualLoop) runNext()                  { (<-l.posted)() }

// manualSender sends as many bytes of a long write as the test permits.
type manualSender struct {
	sender
	urgency int8
	permits chan int
}

func (m *manualSender) SetPriority(urgency int8, _ bool) { m.urgency = urgency }
func (m *manualSender) TryWriteAll([]byte) error         { return nil }
func (m *manualSender) Close() error                     { return nil }

func (m *manualSender) WriteWithLimit(p []byte, count func(int) int) (int, error) {
	for left := len(p); left > 0; {
		left -= count(<-m.permits)
	}
	return len(p), nil
}

func manualConn() (*Conn, *manualLoop) {
	l := &manualLoop{posted: make(chan func(), 8)}
	return &Conn{socket: &Socket{options: Options{Loop: l}}}, l
}

// sendResponse flushes a whole response on a new stream.
func sendResponse(c *Conn, urgency int8, size int) (*Stream, *manualSender) {
	m := &manualSender{permits: make(chan int)}
	s := &Stream{conn: c, send: m, priority: defaultPriority}
	s.SetPriority(urgency, true)
	s.Write(make([]byte, size))
	s.CloseWrite()
	s.Flush()
	return s, m
}

func TestAnOvertakenStreamIsPromotedForAMoment(t *testing.T) {
	t.Parallel()
	c, l := manualConn()
	s, low := sendResponse(c, 7, 4*promotedBytes)
	for i := range 4 {
		if low.urgency != 7 || !s.MayBeOvertaken() {
			t.Fatalf("promoted after %d responses", i)
		}
		_, high := sendResponse(c, 1, maxOvertaken/4)
		high.permits <- maxOvertaken / 4
		l.runNext()
	}
	s.SetPriority(6, true)
	if low.urgency != 0 || s.MayBeOvertaken() {
		t.Fatal("not promoted")
	}
	low.permits <- promotedBytes
	l.runNext()
	if low.urgency != 6 {
		t.Errorf("urgency %d after the promotion", low.urgency)
	}
	low.permits <- 3 * promotedBytes
	l.runNext()
	s.Flush()
	if !s.Finished() || low.urgency != 0 {
		t.Errorf("the FIN has the urgency %d", low.urgency)
	}
}

func TestShortOutputIsPromotedBesideTheFirstStream(t *testing.T) {
	t.Parallel()
	c, l := manualConn()
	var senders []*manualSender
	sizes := []int{4 * promotedBytes, 4 * promotedBytes, 100}
	for i, size := range sizes {
		_, m := sendResponse(c, int8(5+i), size)
		senders = append(senders, m)
	}
	_, high := sendResponse(c, 1, maxOvertaken)
	high.permits <- maxOvertaken
	l.runNext()
	for i, want := range []int8{0, 6, 0} {
		if senders[i].urgency != want {
			t.Errorf("stream %d has the urgency %d, want %d", i, senders[i].urgency, want)
		}
		senders[i].permits <- sizes[i]
	}
}

func TestShortResponsesDoNotStarve(t *testing.T) {
	t.Parallel()
	c, l := manualConn()
	_, before := sendResponse(c, 7, 100)
	_, long := sendResponse(c, 1, maxDirect)
	s, behind := sendResponse(c, 7, 100)
	c.PromoteLeftovers()
	if before.urgency != 7 || !s.MayBeOvertaken() {
		t.Fatalf("the first has the urgency %d; the second can be promoted: %v", before.urgency, s.MayBeOvertaken())
	}
	l.now += leftoverAge
	c.PromoteLeftovers()
	if before.urgency != 0 || c.leftovers != nil {
		t.Errorf("urgency %d, and %d leftovers", before.urgency, len(c.leftovers))
	}
	long.permits <- maxDirect
	behind.permits <- 100
}
