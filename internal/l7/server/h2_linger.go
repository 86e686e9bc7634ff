package server

import (
	"time"

	"github.com/cirque-lb/lb/internal/l7/h2"
)

// MaxLingeringStreams is how many of a connection's streams may linger, that is, keep discarding a request body after
// the response is complete. The limit leaves the other streams free for new requests.
const MaxLingeringStreams = 50

// linger discards the rest of a request whose response is complete. The client gets flow control credit for the
// discarded bytes, so that its other streams continue.
//
// RFC 9113 (section 8.1) allows a server to send RST_STREAM with NO_ERROR after such a response. But curl before
// version 8 loses the response if the response and the reset arrive in one read. httpx loses the response if the reset
// arrives before the whole request is sent. So the reset follows only after the client has been silent for a moment.
func (st *StreamH2) linger() {
	if st.Conn.lingeringStreams >= MaxLingeringStreams {
		st.stopUpload()
		return
	}
	st.lingerBudget = st.Conn.thread.newLingerBudget()
	st.Conn.conn.Resume(st.stream)
	st.Conn.lingeringStreams++
	st.Conn.setTimer()
}

// dropInput counts n discarded bytes.
func (st *StreamH2) dropInput(n int) {
	if st.lingerBudget == nil {
		return
	}
	st.stalledSince = st.Conn.thread.Loop.Now()
	if st.lingerBudget.spend(st.Conn.thread, st.Conn.client, n) {
		st.stopUpload()
	}
}

// endLinger resets the stream if the response was sent and the client has been silent.
func (st *StreamH2) endLinger(now time.Duration) {
	switch {
	case st.Conn.transport.Buffered() > 0:
		st.stalledSince = now
	case now-st.stalledSince >= st.Conn.thread.H2.Timeouts.LingerSilence:
		st.stopUpload()
	}
}

func (st *StreamH2) stopUpload() {
	c := st.Conn
	st.resetStream(h2.NoError)
	c.recycle(st)
}
