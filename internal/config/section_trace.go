package config

import "strings"

// TraceSettings selects the requests that are traced, and the collector of their spans.
type TraceSettings struct {
	// URL of an OpenTelemetry collector that receives OTLP over HTTP. If the URL has no path, lbd appends /v1/traces.
	To string `yaml:"to" need:"true" short:"true"`
	// Share of new traces that are sampled. A request that continues a trace keeps the client's sampling decision.
	Share Share `yaml:"share" default:"1%"`
	// Whether lbd continues the trace in a request's traceparent header. With `trusted`, it does so only for trusted
	// proxies, so that other clients cannot force sampling.
	Keep string `yaml:"keep" default:"always" one:"always|trusted|never"`
	// Name of lbd in traces (`service.name`).
	Service string `yaml:"service" default:"lbd" range:"1..255"`
	// Headers to send to the collector, such as an API key.
	Headers map[string]string `yaml:"headers" range:"0..16"`
	// PEM file with the CAs that sign the collector's certificate. Default: the system's CAs.
	CA string `yaml:"ca"`
}

// URL returns the URL that receives the spans.
func (t *TraceSettings) URL() string {
	u, ok := httpURL(t.To)
	if !ok || u.Path != "" && u.Path != "/" {
		return t.To
	}
	u.Path = "/v1/traces"
	return u.String()
}

// CAFile returns the name of the file with the collector's CAs, or "" if the collector does not use TLS.
func (t *TraceSettings) CAFile() string {
	switch u, ok := httpURL(t.To); {
	case !ok || u.Scheme != "https":
		return ""
	case t.CA == "":
		return SystemCAs
	}
	return t.CA
}

func (v *validator) trace(t *TraceSettings) {
	if t == nil || !v.has(&t.To) {
		return
	}
	switch u, ok := httpURL(t.To); {
	case !ok:
		v.errorf(&t.To, CodeTrace, "such as http://otel.internal:4318", "%s is not the URL of an HTTP server", quote(t.To))
	case t.CA != "" && u.Scheme != "https":
		v.errorf(&t.CA, CodeTrace, "begin the URL with https://", "ca applies only to a collector that uses TLS")
	}
	for _, name := range keys(t.Headers) {
		if !validToken(name) || strings.ContainsFunc(t.Headers[name], func(r rune) bool { return r < ' ' || r == 0x7f }) {
			v.errorNode(v.keyAt(&t.Headers, name), CodeTrace,
				"", "%q is not the name of a header, or its value has a control character", name)
		}
	}
}

// traceFiles returns the file with the collector's CAs, if such a file is needed.
func (v *validator) traceFiles() []fileGroup {
	t := v.config.Trace
	if t == nil || t.CAFile() == "" {
		return nil
	}
	at := &t.CA
	if t.CA == "" {
		at = &t.To
	}
	return []fileGroup{{files: []fileName{v.fileAt(t.CAFile(), at)}, check: checkCAs}}
}

// noteTrace warns if the URL uses port 4317, at which collectors expect gRPC.
func (v *validator) noteTrace() {
	if t := v.config.Trace; t != nil {
		if u, _ := httpURL(t.To); u.Port() == "4317" {
			v.note(&t.To, "use port 4318", "collectors receive gRPC at port 4317, but lbd sends OTLP over HTTP")
		}
	}
}
