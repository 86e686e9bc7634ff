package filter

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/testing/proxytest"
	"github.com/cirque-lb/lb/l7"
)

const item, items = "<li>item</li>\n", 200

// The backends send all items in one write, and then pause until the client has read them. The filter "slow" suspends the
// exchange for each piece.
func TestPiecesThatArriveTogetherAreCompressedTogether(t *testing.T) {
	t.Parallel()
	for protocol, backend := range map[string]string{"http1": chunkedOrigin(t, ""), "http2": framedOrigin(t)} {
		for _, filters := range []string{"compress", "slow, compress", "compress, slow"} {
			p := proxytest.Start(t, withFilter("slow", slowFilter), fmt.Sprintf(
				"routes: [{ filters: [%s], pool: app }]\npools: { app: { protocol: %s, backends: [%q] } }", filters, protocol, backend))
			for _, coding := range []string{"gzip", "br", "zstd"} {
				if size := readItems(t, p, coding); size > items && filters == "compress" { // a flush takes at least three bytes
					t.Errorf("%s, %s: %d pieces were compressed to %d bytes", protocol, coding, items, size)
				}
			}
		}
	}
}

func TestTheClientGetsWhatWasCompressedBeforeTheBackendFailed(t *testing.T) {
	t.Parallel()
	backend := chunkedOrigin(t, "no chunk\r\n")
	for _, filters := range []string{"compress", "slow, compress", "compress, slow"} {
		readItems(t, proxytest.Start(t, withFilter("slow", slowFilter), through(filters, backend)), "gzip")
	}
}

func slowFilter(config.Node) (l7.Filter, error) {
	return l7.Filter{Name: "slow", Blocking: true, ResponseBody: func(_ *l7.Session, p []byte, _ bool) ([]byte, error) { return p, nil }}, nil
}

// readItems reads all items of a response that does not end, and returns their compressed size.
func readItems(t *testing.T, p *proxytest.Proxy, coding string) int {
	t.Helper()
	res := get(t, p.URL, "Accept-Encoding", coding)
	defer res.Body.Close()
	var compressed bytes.Buffer
	page := make([]byte, len(item)*items)
	if _, err := io.ReadFull(decode(t, coding, io.TeeReader(res.Body, &compressed)), page); err != nil ||
		string(page) != strings.Repeat(item, items) {
		t.Errorf("%s: got %q, %v", coding, page, err)
	}
	return compressed.Len()
}

// chunkedOrigin starts an HTTP/1 backend that sends each item as a chunk, and then the suffix.
func chunkedOrigin(t *testing.T, suffix string) string {
	return origin(t, func(w http.ResponseWriter, _ *http.Request) {
		c, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		defer c.Close()
		fmt.Fprint(c, "HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nTransfer-Encoding: chunked\r\n\r\n"+
			strings.Repeat(fmt.Sprintf("%x\r\n%s\r\n", len(item), item), items)+suffix)
		io.Copy(io.Discard, c)
	})
}

// framedOrigin starts an HTTP/2 backend that sends each item as a DATA frame.
func framedOrigin(t *testing.T) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go serveFrames(c)
		}
	}()
	return l.Addr().String()
}

func serveFrames(c net.Conn) {
	defer c.Close()
	var out, head bytes.Buffer
	frames, fields := http2.NewFramer(&out, c), hpack.NewEncoder(&head)
	io.CopyN(io.Discard, c, int64(len(http2.ClientPreface)))
	frames.WriteSettings()
	frames.WriteSettingsAck()
	for {
		out.WriteTo(c)
		f, err := frames.ReadFrame()
		if err != nil {
			return
		}
		if id := f.Header().StreamID; f.Header().Type == http2.FrameHeaders {
			head.Reset()
			fields.WriteField(hpack.HeaderField{Name: ":status", Value: "200"})
			fields.WriteField(hpack.HeaderField{Name: "content-type", Value: "text/html"})
			frames.WriteHeaders(http2.HeadersFrameParam{StreamID: id, BlockFragment: head.Bytes(), EndHeaders: true})
			for range items {
				frames.WriteData(id, false, []byte(item))
			}
		}
	}
}
