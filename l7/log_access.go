package l7

import (
	"bytes"
	"encoding/hex"
	"io"
	"log/slog"
	"net/netip"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7/internal/httpcache"
)

// outcome describes a completed request for the access log and the metrics. Its strings
// are valid until the exchange is released.
type outcome struct {
	start      time.Time
	client     netip.AddrPort // port 0: a trusted proxy named the address
	proxy      netip.AddrPort // the trusted proxy; invalid: there was none
	listener   string
	method     string // "" if the parser did not get so far
	host       string
	target     string
	version    Version // 0: the line is for a connection, not a request
	status     int     // 0: no response was sent
	generated  bool    // the response is not from a backend
	reason     lb.Reason
	source     Source
	route      string
	pool       string
	backend    string
	attempts   int
	bytesIn    int64 // of the request's body
	bytesOut   int64 // of the response's body
	total      time.Duration
	connect    time.Duration // time to open the connection of the last attempt; 0: it opened none
	firstByte  time.Duration // from the request's head to the response's head, at the backend; 0: no response
	cache      cacheResult
	uncached   httpcache.Reason // why the response is not stored
	grpcStatus string           // "" if the request is no gRPC call
	requestID  string
	trace      *traceContext // nil without tracing
	referer    string        // only set for the combined format
	userAgent  string        // only set for the combined format
	err        error
}

// accessLog writes one line per request, in JSON or in the combined format.
//
// An event loop only appends to the buffer of its thread. A goroutine swaps the buffers
// and writes them. If it is too slow and a buffer is full, lines are dropped and counted,
// so that a slow disk does not delay requests.
type accessLog struct {
	buffers  []logBuffer   // one per thread
	hasLines chan struct{} // a buffer is no longer empty
	halfFull chan struct{} // a buffer is half full
	quit     chan struct{}
	done     chan struct{}
	log      *slog.Logger
	out      io.Writer
	isPipe   bool // out is a pipe, socket or terminal

	writing sync.Mutex // guards out, failing and the spare buffers
	failing bool       // the last write failed

	combined atomic.Bool
}

// logBuffer has the lines of one thread that are not written yet.
type logBuffer struct {
	mu           sync.Mutex // guards lines; never held while writing to a file
	lines        []byte
	spare        []byte // empty buffer for the next swap
	dropped      atomic.Uint64
	cachedSecond int64 // Unix time in cachedTime; only the thread uses both
	cachedTime   [20]byte
	_            [64]byte
}

const (
	maxLogBuffer = 512 << 10             // bytes per thread before lines are dropped
	gatherTime   = 20 * time.Millisecond // delay in which further lines join the same write
)

// newAccessLog starts the goroutine that writes to out. close ends it.
func newAccessLog(out io.Writer, threads int, log *slog.Logger) *accessLog {
	l := &accessLog{
		buffers:  make([]logBuffer, threads),
		hasLines: make(chan struct{}, 1),
		halfFull: make(chan struct{}, 1),
		quit:     make(chan struct{}),
		done:     make(chan struct{}),
		log:      log,
		out:      out,
		isPipe:   isPipe(out),
	}
	go l.runWriter()
	return l
}

// record appends the line for o to the buffer of the thread.
func (l *accessLog) record(thread int, o *outcome) {
	b := &l.buffers[thread]
	b.mu.Lock()
	if len(b.lines) >= maxLogBuffer {
		b.mu.Unlock()
		b.dropped.Add(1)
		return
	}
	before := len(b.lines)
	if l.combined.Load() {
		b.lines = b.appendCombined(b.lines, o)
	} else {
		b.lines = b.appendLine(b.lines, o)
	}
	after := len(b.lines)
	b.mu.Unlock()
	if before == 0 {
		signal(l.hasLines)
	}
	if before < maxLogBuffer/2 && after >= maxLogBuffer/2 {
		signal(l.halfFull)
	}
}

// signal sends without waiting. A signal that is still in the channel is sufficient.
func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// dropped returns the number of dropped lines.
func (l *accessLog) dropped() (n uint64) {
	for i := range l.buffers {
		n += l.buffers[i].dropped.Load()
	}
	return n
}

// close writes the remaining lines and ends the writer.
func (l *accessLog) close() {
	close(l.quit)
	<-l.done
}

func (l *accessLog) runWriter() {
	defer close(l.done)
	gather := time.NewTimer(time.Hour)
	defer gather.Stop()
	for {
		select {
		case <-l.hasLines:
		case <-l.quit:
			l.flush()
			return
		}
		gather.Reset(gatherTime)
		select {
		case <-gather.C:
		case <-l.halfFull:
		case <-l.quit:
		}
		l.flush()
	}
}

// flush writes the lines of all threads.
func (l *accessLog) flush() {
	l.writing.Lock()
	defer l.writing.Unlock()
	for i := range l.buffers {
		b := &l.buffers[i]
		b.mu.Lock()
		lines := b.lines
		b.lines = b.spare
		b.mu.Unlock()
		if len(lines) > 0 {
			l.write(lines)
		}
		b.spare = lines[:0]
	}
}

// write writes lines. To a pipe it writes pieces that the kernel does not mix with those
// of other processes.
func (l *accessLog) write(lines []byte) {
	var err error
	for len(lines) > 0 && err == nil {
		n := len(lines)
		if l.isPipe {
			n = lengthOfLines(lines)
		}
		_, err = l.out.Write(lines[:n])
		lines = lines[n:]
	}
	if err != nil && !l.failing { // log once, not for each write
		l.log.Error("write access log", "error", err)
	}
	l.failing = err != nil
}

// pipeBuf is the longest atomic write to a pipe: PIPE_BUF in pipe(7).
const pipeBuf = 4 << 10

// lengthOfLines returns the length of the complete lines that fit into pipeBuf, and of
// one line at least.
func lengthOfLines(lines []byte) int {
	if len(lines) <= pipeBuf {
		return len(lines)
	}
	if n := bytes.LastIndexByte(lines[:pipeBuf], '\n'); n >= 0 {
		return n + 1
	}
	return pipeBuf + bytes.IndexByte(lines[pipeBuf:], '\n') + 1
}

// isPipe reports whether the writes of several processes to out can mix. All workers
// write to the same stdout, and only regular files append each write as a whole.
func isPipe(out io.Writer) bool {
	f, ok := out.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	return err == nil && !info.Mode().IsRegular()
}

// appendLine appends a JSON line. Optional fields without a value are omitted.
func (b *logBuffer) appendLine(dst []byte, o *outcome) []byte {
	dst = append(dst, `{"time":"`...)
	dst = b.appendTime(dst, o.start)
	dst = append(dst, `","client":"`...)
	switch {
	case o.client.Port() > 0:
		dst = o.client.AppendTo(dst)
	case o.client.IsValid():
		dst = o.client.Addr().AppendTo(dst)
	}
	dst = append(dst, '"')
	if o.proxy.IsValid() {
		dst = append(o.proxy.AppendTo(append(dst, `,"peer":"`...)), '"')
	}
	dst = appendText(dst, `,"listener":`, o.listener)
	dst = appendText(dst, `,"method":`, o.method)
	dst = appendText(dst, `,"host":`, o.host)
	dst = appendText(dst, `,"path":`, o.target)
	if o.version != 0 {
		dst = append(append(append(dst, `,"protocol":"`...), o.version.String()...), '"')
	}
	dst = append(dst, `,"status":`...)
	dst = strconv.AppendInt(dst, int64(o.status), 10)
	dst = appendText(dst, `,"grpc_status":`, o.grpcStatus)
	if o.reason != "" {
		dst = appendText(dst, `,"reason":`, string(o.reason))
		dst = appendText(dst, `,"source":`, o.source.String())
	}
	dst = appendText(dst, `,"route":`, o.route)
	dst = appendText(dst, `,"pool":`, o.pool)
	dst = appendText(dst, `,"backend":`, o.backend)
	dst = append(dst, `,"attempts":`...)
	dst = strconv.AppendInt(dst, int64(o.attempts), 10)
	dst = append(dst, `,"bytes_in":`...)
	dst = strconv.AppendInt(dst, o.bytesIn, 10)
	dst = append(dst, `,"bytes_out":`...)
	dst = strconv.AppendInt(dst, o.bytesOut, 10)
	dst = appendSeconds(dst, `,"duration":`, o.total)
	if o.connect > 0 {
		dst = appendSeconds(dst, `,"upstream_connect":`, o.connect)
	}
	if o.firstByte > 0 {
		dst = appendSeconds(dst, `,"upstream_first_byte":`, o.firstByte)
	}
	dst = appendText(dst, `,"cache":`, cacheResultNames[o.cache])
	dst = appendText(dst, `,"cache_reason":`, o.uncached.String())
	dst = appendText(dst, `,"request_id":`, o.requestID)
	dst = appendTrace(dst, o.trace)
	if o.err != nil {
		dst = appendText(dst, `,"error":`, cut(o.err.Error(), maxLogMessage))
	}
	return append(dst, "}\n"...)
}

// appendTrace appends the fields of a trace, or nothing if t is nil.
func appendTrace(dst []byte, t *traceContext) []byte {
	if t == nil {
		return dst
	}
	dst = hex.AppendEncode(append(dst, `,"trace_id":"`...), t.trace[:])
	return strconv.AppendBool(append(dst, `","trace_sampled":`...), t.sampled)
}

// appendTime appends a time in UTC, in the format of RFC 3339 with milliseconds. It
// caches the text of the current second.
func (b *logBuffer) appendTime(dst []byte, t time.Time) []byte {
	if s := t.Unix(); s != b.cachedSecond || b.cachedTime[0] == 0 {
		b.cachedSecond = s
		t.UTC().AppendFormat(b.cachedTime[:0], "2006-01-02T15:04:05.")
	}
	dst = append(dst, b.cachedTime[:]...)
	ms := t.Nanosecond() / 1e6
	return append(dst, byte('0'+ms/100), byte('0'+ms/10%10), byte('0'+ms%10), 'Z')
}

// appendSeconds appends a duration in seconds with six decimals.
func appendSeconds(dst []byte, key string, d time.Duration) []byte {
	dst = append(dst, key...)
	us := max(0, d.Microseconds())
	dst = strconv.AppendInt(dst, us/1e6, 10)
	dst = append(dst, '.')
	for unit := int64(1e5); unit > 0; unit /= 10 {
		dst = append(dst, byte('0'+us/unit%10))
	}
	return dst
}

// cacheResult is how the cache handled a request.
type cacheResult uint8

const (
	cacheNone      cacheResult = iota // the route has no cache
	cacheHit                          // a fresh response was stored
	cacheStale                        // a stale one was served
	cacheRefreshed                    // the backend confirmed the stored one
	cacheMiss                         // the request caused a fetch
	cacheJoined                       // the request waited for the fetch of another one
	cachePass                         // the request went to the backend without the cache
	cacheResults
)

var cacheResultNames = [cacheResults]string{"", "hit", "stale", "refreshed", "miss", "joined", "pass"}
