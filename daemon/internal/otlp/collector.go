package otlp

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"reflect"
	"slices"
	"strconv"
	"time"

	"github.com/cirque-lb/lb/internal/certfile"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
)

const (
	requestTimeout = 10 * time.Second
	idleTimeout    = 20 * time.Second // how long an idle connection stays open
	maxResponse    = 64 << 10         // bytes
)

// Collector is the OpenTelemetry collector that a configuration names as the destination for spans.
type Collector struct {
	settings  *config.TraceSettings
	cas       []byte
	envelope  []byte // start of each request body, up to the first span
	transport http.RoundTripper
}

// Prepare returns the collector for a configuration, to be passed to Use, or nil if tracing is off. If the settings are
// unchanged, it returns the current collector, which keeps its connection. files holds the contents of the
// configuration's files, and version is the lbd version. Prepare fails if the CA file is invalid.
func (e *Exporter) Prepare(c *config.Config, files map[string][]byte, version string) (*Collector, error) {
	if c.Trace == nil {
		return nil, nil
	}
	cas := files[c.Trace.CAFile()]
	if old := e.collector.Load(); old != nil && reflect.DeepEqual(old.settings, c.Trace) && bytes.Equal(old.cas, cas) {
		return old, nil
	}
	secure, err := certfile.ClientTLS(certfile.File{Name: config.FileTitle(c.Trace.CAFile()), Text: cas}, certfile.File{}, certfile.File{})
	if err != nil {
		return nil, fmt.Errorf("trace: %w", err)
	}
	return &Collector{
		settings: c.Trace, cas: bytes.Clone(cas),
		envelope: fmt.Appendf(nil,
			`{"resourceSpans":[{"resource":{"attributes":[%s,%s,%s]},"scopeSpans":[{"scope":{"name":"lbd"},"spans":[`,
			attribute("service.name", c.Trace.Service), attribute("service.version", version),
			attribute("service.instance.id", c.Node.Name)),
		transport: &http.Transport{TLSClientConfig: secure, TLSHandshakeTimeout: requestTimeout,
			IdleConnTimeout: idleTimeout, MaxResponseHeaderBytes: maxResponse},
	}, nil
}

func attribute(key, value string) []byte {
	text, _ := json.Marshal(map[string]any{"key": key, "value": map[string]string{"stringValue": value}}) // cannot fail
	return text
}

// result is the outcome of one request.
type result struct {
	accepted   uint64 // number of spans that the collector accepted
	err        error
	temporary  bool // OTLP permits another attempt
	retryAfter time.Duration
}

// post makes one attempt to send a batch. It does not follow redirects, because the headers may contain an API key.
func (c *Collector) post(ctx context.Context, b batch) result {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	body := slices.Concat(c.envelope, b.text[1:], []byte("]}]}]}"))
	req, err := http.NewRequestWithContext(ctx, "POST", c.settings.URL(), bytes.NewReader(body))
	if err != nil {
		return result{err: err}
	}
	req.Header.Set("User-Agent", httpfield.UserAgent)
	for name, value := range c.settings.Headers {
		req.Header.Set(name, value)
	}
	req.Host = req.Header.Get("Host")
	req.Header.Set("Content-Type", "application/json")
	res, err := c.transport.RoundTrip(req)
	if err != nil {
		return result{err: err, temporary: true}
	}
	defer res.Body.Close()
	return readResult(res, b.spans)
}

// readResult interprets the response to a batch (OTLP specification, "OTLP/HTTP Response").
func readResult(res *http.Response, spans uint64) result {
	// Ignore a read error, because the status code is enough to tell success from failure.
	text, _ := io.ReadAll(io.LimitReader(res.Body, maxResponse))
	if res.StatusCode/100 != 2 {
		return result{err: fmt.Errorf("the collector responded with status %d", res.StatusCode),
			temporary: slices.Contains([]int{429, 502, 503, 504}, res.StatusCode), retryAfter: retryAfter(res.Header.Get("Retry-After"))}
	}
	var body struct {
		PartialSuccess struct {
			RejectedSpans json.Number
			ErrorMessage  string
		}
	}
	// If the body is not the expected JSON, all spans count as accepted.
	_ = json.Unmarshal(text, &body)
	rejected, _ := strconv.ParseUint(body.PartialSuccess.RejectedSpans.String(), 10, 64)
	if rejected == 0 {
		return result{accepted: spans}
	}
	return result{
		accepted: spans - min(rejected, spans),
		err:      fmt.Errorf("the collector rejected %d spans: %.200q", rejected, body.PartialSuccess.ErrorMessage),
	}
}

// retryAfter parses a Retry-After value, which is seconds or a date (RFC 9110, section 10.2.3). It returns 0 for
// anything else.
func retryAfter(value string) time.Duration {
	if date, err := http.ParseTime(value); err == nil {
		return time.Until(date)
	}
	seconds, _ := strconv.ParseUint(value, 10, 16)
	return time.Duration(seconds) * time.Second
}
