package filter

import (
	"compress/gzip"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/proxytest"
)

func TestChunksThatArriveTogetherAreCompressedTogether(t *testing.T) {
	t.Parallel()
	const item, items = "<li>item</li>\n", 200
	backend := origin(t, func(w http.ResponseWriter, _ *http.Request) {
		c, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		defer c.Close()
		fmt.Fprint(c, "HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nTransfer-Encoding: chunked\r\n\r\n"+
			strings.Repeat(fmt.Sprintf("%x\r\n%s\r\n", len(item), item), items)+"0\r\n\r\n")
	})
	p := proxytest.Start(t, All, fmt.Sprintf("routes: [{ filters: [compress], pool: app }]\npools: { app: { backends: [%q] } }", backend))
	body := text(t, getRaw(t, p, "/", "Accept-Encoding: gzip"))
	if len(body) > items { // a flush takes five bytes
		t.Errorf("%d chunks were compressed to %d bytes", items, len(body))
	}
	r, err := gzip.NewReader(strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	if page, err := io.ReadAll(r); err != nil || string(page) != strings.Repeat(item, items) {
		t.Errorf("got %q, %v", page, err)
	}
}
