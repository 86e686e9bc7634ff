package admin

import (
	"compress/gzip"
	"fmt"
	"net/http"
	"runtime"

	"github.com/klauspost/compress/gzhttp"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// scrapes is the most /metrics requests that are served at once.
const scrapes = 4

// ReadOnly serves the dashboard, /metrics, /healthz and /readyz. These endpoints change
// nothing, so a TCP address can offer them.
func ReadOnly(c Control, o Options) http.Handler { return newAPI(c, o, everyUser).pages() }

func (a *endpointServer) pages() http.Handler {
	c := a.control
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	mux := http.NewServeMux()
	// The compression in promhttp has no setting for the level, and would take a third of a scrape's time.
	compress, _ := gzhttp.NewWrapper(gzhttp.CompressionLevel(gzip.BestSpeed), gzhttp.EnableZstd(false)) // the options are valid
	mux.Handle("GET /metrics", bufferPages(compress(promhttp.HandlerFor(gatherer{c, registry}, promhttp.HandlerOpts{
		ErrorHandling: promhttp.ContinueOnError, MaxRequestsInFlight: scrapes, DisableCompression: true,
	}))))
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, r *http.Request) { fmt.Fprintln(w, "ok") })
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, r *http.Request) {
		if err := c.Ready(); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		fmt.Fprintln(w, "ready")
	})
	a.dashboard(mux)
	mux.HandleFunc("/", notFoundReadOnly)
	return mux
}

// notFoundReadOnly responds to unknown requests at a read-only address.
func notFoundReadOnly(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		WriteError(w, &Error{Status: http.StatusMethodNotAllowed, Code: CodeReadOnly,
			Detail: "this address is read-only; use the unix socket for changes"})
		return
	}
	WriteError(w, &Error{Status: http.StatusNotFound, Code: CodeNotFound,
		Detail: "there is no " + r.URL.Path,
		Hint:   "this address has the dashboard at /, and /metrics, /healthz and /readyz; use the admin socket for the configuration"})
}

func thisVersion(v string) Version { return Version{Version: v, Go: runtime.Version(), API: 1} }
