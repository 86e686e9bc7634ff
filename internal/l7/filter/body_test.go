package filter_test

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/l7/filter"
	"github.com/cirque-lb/lb/internal/testing/proxytest"
)

func TestCurlGetsThe413OfTheFilterBody(t *testing.T) {
	if _, err := exec.LookPath("curl"); err != nil {
		t.Skip("needs curl")
	}
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		n, _ := io.Copy(io.Discard, r.Body)
		fmt.Fprintln(w, n)
	}))
	defer backend.Close()
	p := proxytest.Start(t, filter.All, fmt.Sprintf(`routes: [ { filters: [ body: { max: 2MiB } ], pool: app } ]
pools: { app: { backends: [%q] } }`, backend.Listener.Addr()))
	for _, flags := range []string{"--data-binary @-", "--data-binary @- -H Expect:", "-T -", "-T - -H Expect:"} {
		for size, want := range map[int]string{2 << 20: "2097152\n", 8 << 20: "413 Content Too Large: body_too_large\n"} {
			curl := exec.Command("curl", append(strings.Fields(flags), "-sS", "--noproxy", "*", p.URL+"/x")...)
			curl.Stdin = bytes.NewReader(make([]byte, size))
			if got, err := curl.CombinedOutput(); string(got) != want || err != nil {
				t.Errorf("curl %s with %d bytes: got %q, %v; want %q", flags, size, got, err, want)
			}
		}
	}
}
