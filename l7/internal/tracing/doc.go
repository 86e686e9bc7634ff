// Package tracing has the trace context of W3C and the JSON of OTLP spans, without I/O.
package tracing
