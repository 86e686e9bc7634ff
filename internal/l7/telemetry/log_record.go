package telemetry

import (
	"bytes"
	"encoding/hex"
	"io"
	"log/slog"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/clientaddr"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/config/placeholder"
	"github.com/cirque-lb/lb/internal/l7/httpcache"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/syslog"
	"github.com/cirque-lb/lb/l7"
)

// Record describes a completed request for the access log and the metrics. The record's strings are valid until the
// exchange is released.
type Record struct {
	Start     time.Time
	Client    netip.AddrPort // the port is 0 if a trusted proxy reported the address
	Proxy     netip.AddrPort // the trusted proxy in front; invalid if there was none
	Listener  string
	Method    string // "" if the parser did not get so far
	Host      string
	Target    string
	Version   l7.Version // 0 if the line describes a connection, not a request
	Status    int        // 0 if no response was sent
	Generated bool       // the response is not from a backend
	Reason    lb.Reason
	Source    l7.Source
	Route     string
	Pool      string
	Backend   string
	Attempts  int
	BytesIn   int64 // request body bytes
	BytesOut  int64 // response body bytes
	Counted   Bytes // the part of both that the metrics already include; see Tally.Progress
	Total     time.Duration
	// Latency is the time from the end of the request body to the response head. It leaves out both bodies, so that a
	// long upload or download does not look like a slow response. It is 0 if the record describes a connection.
	Latency time.Duration
	// Connect is the time that the last attempt took to open its connection, or 0 if the attempt opened no connection.
	Connect time.Duration
	// FirstByte is the time from sending the request head to the backend until its response head arrived, or 0 if there
	// was no response.
	FirstByte time.Duration
	// Stall is how long lbd had been waiting for the backend when the client left: for the head, or for the next piece of
	// a body of known length. It is 0 if the client has not left, if lbd was waiting for the client, and for a stream.
	Stall      time.Duration
	Cache      CacheResult
	Uncached   httpcache.Reason // why the response is not stored
	GRPCStatus string           // "" if the request is not a gRPC call
	RequestID  string
	Trace      *TraceContext // nil without tracing
	Referer    string        // only set for the combined format
	UserAgent  string        // only set for the combined format
	Err        error

	RedirectsToItself bool   // the response redirects the client to the URL that it has just requested
	RedirectsToHTTPS  bool   // it redirects a plain request to the same URL with HTTPS
	RedirectHost      string // the other public host to which the response redirects, or ""

	Fields  []*placeholder.Template // the templates from log.fields
	Session *l7.Session             // supplies the values for Fields
	Redact  Redactor                // parameters to mask in Target, Referer, Err, Fields and Own
	Own     OwnFields

	isOpen     bool // the WebSocket or connection has not ended; see Attempts.CountOpen
	hasGivenUp bool // the client left because the backend kept it waiting; Attempts.Count decides that
}

// Result returns the part of the record that filters get.
func (o *Record) Result() l7.Result {
	return l7.Result{Status: o.Status, Reason: o.Reason, Backend: o.Backend, Attempts: o.Attempts, BytesIn: o.BytesIn, BytesOut: o.BytesOut,
		Duration: o.Total, Connect: o.Connect, FirstByte: o.FirstByte, Cache: CacheResultNames[o.Cache]}
}

// AccessLog writes one line per request, in JSON or in the combined format.
//
// An event loop only appends to its thread's buffer. A goroutine swaps the buffers and writes them. If that goroutine
// is too slow and a buffer fills up, lines are dropped and counted, so that a slow disk does not delay requests.
type AccessLog struct {
	buffers  []buffer      // one per thread
	hasLines chan struct{} // a buffer is no longer empty
	halfFull chan struct{} // a buffer is half full
	quit     chan struct{}
	done     chan struct{}
	log      *slog.Logger
	out      io.Writer
	isPipe   bool // out is a pipe, socket or terminal

	writing    sync.Mutex    // guards AccessLog.out, the spare buffers and the two fields below
	sender     syslog.Sender // used instead of AccessLog.out if a syslog server is configured
	reportedAt time.Time     // when a write error was last logged

	Combined atomic.Bool
	syslog   atomic.Pointer[syslog.Options]  // options for AccessLog.sender
	clients  atomic.Pointer[clientaddr.Mask] // nil if the log has whole addresses
}

// buffer holds one thread's lines that have not been written yet.
type buffer struct {
	mu           sync.Mutex // guards lines; never held while writing to a file
	lines        []byte
	spare        []byte // empty buffer for the next swap
	dropped      atomic.Uint64
	cachedSecond int64 // the Unix second that cachedTime shows; only the owning thread uses these two
	cachedTime   [20]byte
	masked       []byte           // scratch buffer for the redacted texts of one line
	clients      *clientaddr.Mask // the value of AccessLog.clients for the current line
	_            [64]byte
}

const (
	maxLogBuffer = 512 << 10 // bytes per thread before lines are dropped
	// gatherTime is how long the writer waits for further lines. Each write wakes threads about five times, which at
	// 500 requests a second costs more than formatting the lines if it happens every 20 ms.
	gatherTime = 100 * time.Millisecond
	// gatherTimeUDP replaces gatherTime for syslog over UDP. Nothing slows the sender there, so each burst must fit into
	// the server's socket buffer, which by default holds about 200 lines.
	gatherTimeUDP = 20 * time.Millisecond
)

// NewAccessLog starts the goroutine that writes to out. Close ends that goroutine.
func NewAccessLog(out io.Writer, threads int, log *slog.Logger) *AccessLog {
	l := &AccessLog{
		buffers:  make([]buffer, threads),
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

// Configure sets the format, the mask for clients and the syslog server. It does not wait for the writer.
func (l *AccessLog) Configure(c *config.Config) {
	l.Combined.Store(c.Log.Format == "combined")
	l.clients.Store(c.Log.Mask())
	l.syslog.Store(&syslog.Options{Server: c.Log.Syslog, Facility: c.Log.Facility, Host: c.Node.Name})
}

// Write appends the line for o to the buffer of the thread.
func (l *AccessLog) Write(thread int, o *Record) {
	b := &l.buffers[thread]
	b.mu.Lock()
	if len(b.lines) >= maxLogBuffer {
		b.mu.Unlock()
		b.dropped.Add(1)
		return
	}
	before := len(b.lines)
	b.masked, b.clients = b.masked[:0], l.clients.Load()
	if l.Combined.Load() {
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

// signal wakes the receiver of c without blocking. If c is full, a wake-up is already pending.
func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// Dropped returns the number of dropped lines.
func (l *AccessLog) Dropped() (n uint64) {
	for i := range l.buffers {
		n += l.buffers[i].dropped.Load()
	}
	return n
}

// Close writes the remaining lines and ends the writer.
func (l *AccessLog) Close() {
	close(l.quit)
	<-l.done
	l.writing.Lock()
	defer l.writing.Unlock()
	l.sender.Close()
}

func (l *AccessLog) runWriter() {
	defer close(l.done)
	gather := time.NewTimer(time.Hour)
	defer gather.Stop()
	for {
		select {
		case <-l.hasLines:
		case <-l.quit:
			l.Flush()
			return
		}
		wait := gatherTime
		if o := l.syslog.Load(); o != nil && o.Network == "udp" {
			wait = gatherTimeUDP
		}
		gather.Reset(wait)
		select {
		case <-gather.C:
		case <-l.halfFull:
		case <-l.quit:
		}
		l.Flush()
	}
}

// Flush writes the lines of all threads.
func (l *AccessLog) Flush() {
	l.writing.Lock()
	defer l.writing.Unlock()
	if o := l.syslog.Load(); o != nil && *o != l.sender.Options {
		l.sender.Close()
		l.sender = syslog.Sender{Options: *o}
	}
	for i := range l.buffers {
		b := &l.buffers[i]
		b.mu.Lock()
		lines := b.lines
		b.lines = b.spare
		b.mu.Unlock()
		if len(lines) > 0 {
			b.dropped.Add(uint64(l.write(lines)))
		}
		b.spare = lines[:0]
	}
}

// write writes lines, and returns how many are lost.
func (l *AccessLog) write(lines []byte) (lost int) {
	var err error
	if l.sender.Network != "" {
		lost, err = l.sender.Send(lines)
	} else {
		lost, err = l.writeFile(lines)
	}
	if err != nil && time.Since(l.reportedAt) > time.Minute { // at most once a minute
		l.log.Error("write access log", "error", err)
		l.reportedAt = time.Now()
	}
	return lost
}

// writeFile writes lines to out. For a pipe, it writes pieces small enough that the kernel does not interleave them
// with other processes' writes.
func (l *AccessLog) writeFile(lines []byte) (lost int, err error) {
	for len(lines) > 0 && err == nil {
		n := len(lines)
		if l.isPipe {
			n = lengthOfLines(lines)
		}
		n, err = l.out.Write(lines[:n])
		lines = lines[n:]
	}
	return bytes.Count(lines, []byte("\n")), err
}

// pipeBuf is the longest atomic write to a pipe: PIPE_BUF in pipe(7).
const pipeBuf = 4 << 10

// lengthOfLines returns the total length of the leading lines that fit into pipeBuf. The first line is always included,
// even if it is too long.
func lengthOfLines(lines []byte) int {
	if len(lines) <= pipeBuf {
		return len(lines)
	}
	if n := bytes.LastIndexByte(lines[:pipeBuf], '\n'); n >= 0 {
		return n + 1
	}
	return pipeBuf + bytes.IndexByte(lines[pipeBuf:], '\n') + 1
}

// isPipe reports whether writes to out from several processes can interleave. That matters because all workers write to
// the same stdout. Only a regular file appends each write as a whole.
func isPipe(out io.Writer) bool {
	f, ok := out.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	return err == nil && !info.Mode().IsRegular()
}

// appendLine appends a JSON line. Optional fields without a value are omitted.
func (b *buffer) appendLine(dst []byte, o *Record) []byte {
	dst = append(dst, `{"time":"`...)
	dst = b.appendTime(dst, o.Start)
	dst = append(dst, `","client":"`...)
	switch {
	case o.Client.Port() > 0 && b.clients == nil:
		dst = o.Client.AppendTo(dst)
	case o.Client.IsValid():
		dst = b.client(o).AppendTo(dst)
	}
	dst = append(dst, '"')
	if o.Proxy.IsValid() {
		dst = append(o.Proxy.AppendTo(append(dst, `,"peer":"`...)), '"')
	}
	dst = appendMember(dst, `,"listener":`, o.Listener)
	dst = appendMember(dst, `,"method":`, o.Method)
	dst = appendMember(dst, `,"host":`, o.Host)
	dst = appendMember(dst, `,"path":`, b.mask(o, o.Target))
	if o.Version != 0 {
		dst = append(append(append(dst, `,"protocol":"`...), o.Version.String()...), '"')
	}
	dst = append(dst, `,"status":`...)
	dst = strconv.AppendInt(dst, int64(o.Status), 10)
	dst = appendMember(dst, `,"grpc_status":`, o.GRPCStatus)
	if o.Reason != "" {
		dst = appendMember(dst, `,"reason":`, string(o.Reason))
		dst = appendMember(dst, `,"source":`, o.Source.String())
	}
	dst = appendMember(dst, `,"route":`, o.Route)
	dst = appendMember(dst, `,"pool":`, o.Pool)
	dst = appendMember(dst, `,"backend":`, o.Backend)
	dst = append(dst, `,"attempts":`...)
	dst = strconv.AppendInt(dst, int64(o.Attempts), 10)
	dst = append(dst, `,"bytes_in":`...)
	dst = strconv.AppendInt(dst, o.BytesIn, 10)
	dst = append(dst, `,"bytes_out":`...)
	dst = strconv.AppendInt(dst, o.BytesOut, 10)
	dst = appendSeconds(dst, `,"duration":`, o.Total)
	if o.Connect > 0 {
		dst = appendSeconds(dst, `,"upstream_connect":`, o.Connect)
	}
	if o.FirstByte > 0 {
		dst = appendSeconds(dst, `,"upstream_first_byte":`, o.FirstByte)
	}
	dst = appendMember(dst, `,"cache":`, CacheResultNames[o.Cache])
	dst = appendMember(dst, `,"cache_reason":`, o.Uncached.String())
	dst = appendMember(dst, `,"request_id":`, o.RequestID)
	dst = b.appendFields(appendTrace(dst, o.Trace), o)
	if o.Err != nil {
		dst = appendMember(dst, `,"error":`, cutText(b.mask(o, b.withoutClient(o, o.Err.Error())), maxMessage))
	}
	return append(dst, "}\n"...)
}

// client returns the client's address as the log shows it.
func (b *buffer) client(o *Record) netip.Addr {
	if b.clients == nil {
		return o.Client.Addr()
	}
	return b.clients.Addr(o.Client.Addr())
}

// withoutClient applies log.mask_clients to a text that may contain the client's address.
func (b *buffer) withoutClient(o *Record, text string) string {
	if b.clients == nil {
		return text
	}
	return b.clients.TextAbout(o.Client.Addr(), text)
}

// mask truncates a text to the length allowed in a log line, and masks the secrets in its queries.
func (b *buffer) mask(o *Record, text string) string {
	return o.Redact.Text(&b.masked, cutText(text, maxText))
}

// appendFields appends a JSON object with the fields from the configuration and from filters. It appends nothing if all
// these fields are empty.
func (b *buffer) appendFields(dst []byte, o *Record) []byte {
	if len(o.Fields)+len(o.Own) == 0 {
		return dst
	}
	req, target := o.Session.Request, o.Session.Request.Target
	// The redactor recognises a query only by its leading "?". The placeholders {query} and {query.NAME} expand without
	// the "?", so their secrets would be missed. Mask the target first, and expand them from the masked target.
	header := req.Header
	req.Target, req.Header = o.Redact.Text(&b.masked, target), o.Redact.header(header)
	start, separator := len(dst), `,"fields":{"`
	for _, t := range o.Fields {
		if text, _ := stock.Of(o.Session).Expand(t); text != "" { // Expand never fails for a log template
			dst = appendEscaped(append(dst, separator...), t.Use.Field)
			dst, separator = appendMember(dst, `":`, b.mask(o, text)), `,"`
		}
	}
	req.Target, req.Header = target, header
	for _, f := range o.Own {
		if f.Value != "" && !slices.ContainsFunc(o.Fields, func(t *placeholder.Template) bool { return t.Use.Field == f.Name }) {
			dst, separator = appendMember(append(append(dst, separator...), f.Name...), `":`, b.mask(o, b.withoutClient(o, f.Value))), `,"`
		}
	}
	if len(dst) > start {
		dst = append(dst, '}')
	}
	return dst
}

// appendTrace appends the fields of a trace, or nothing if t is nil.
func appendTrace(dst []byte, t *TraceContext) []byte {
	if t == nil {
		return dst
	}
	dst = hex.AppendEncode(append(dst, `,"trace_id":"`...), t.Trace[:])
	return strconv.AppendBool(append(dst, `","trace_sampled":`...), t.Sampled)
}

// appendTime appends a time in UTC, in the format of RFC 3339 with milliseconds. It
// caches the text of the current second.
func (b *buffer) appendTime(dst []byte, t time.Time) []byte {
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

// CacheResult is how the cache handled a request.
type CacheResult uint8

const (
	CacheNone      CacheResult = iota // the route has no cache
	CacheHit                          // served a fresh stored response
	CacheStale                        // served a stale stored response
	CacheRefreshed                    // the backend revalidated the stored response
	CacheMiss                         // the request caused a fetch
	CacheJoined                       // the request waited for another request's fetch
	CachePass                         // the request went to the backend without the cache
	CacheResults
)

var CacheResultNames = [CacheResults]string{"", "hit", "stale", "refreshed", "miss", "joined", "pass"}
