package l7

import (
	"crypto/tls"
	"time"

	"github.com/cirque-lb/lb"
)

// TLS returns the state of the client's TLS connection: version, cipher suite, key exchange, protocol and certificates.
// It returns nil if the connection does not use TLS. A filter placed after `cache` also sees requests that the cache
// itself makes. TLS returns nil for these too.
//
// The result stays valid after the request; do not change its certificates.
//
// Over TCP, TLSUnique and ExportKeyingMaterial work only if workers.record_layer is false. Otherwise TLSUnique is
// empty, and ExportKeyingMaterial returns an error.
func (s *Session) TLS() *tls.ConnectionState {
	if s.proxy == nil {
		return nil
	}
	return s.proxy.TLS()
}

// Result describes how a request ended. It holds the access log fields that are not available on Session. A Result
// stays valid after the request.
type Result struct {
	Status    int           // the status that the client got, or 0 if it got none
	Reason    lb.Reason     // "" if a backend or the route sent a complete response
	Backend   string        // address of the last backend that the proxy or its cache tried, or ""
	Attempts  int           // number of attempts, including those that the cache made
	BytesIn   int64         // size of the request body
	BytesOut  int64         // size of the response body
	Duration  time.Duration // from the request's head until now
	Connect   time.Duration // time to open the last attempt's connection; 0 if the attempt opened no connection
	FirstByte time.Duration // from sending the request head to receiving the response head; 0 without a response
	Cache     string        // hit, stale, refreshed, miss, joined or pass; "" if no cache saw the request
}

// Result returns the outcome of the request in a Log phase, and the zero value in other phases.
func (s *Session) Result() Result {
	if s.proxy == nil {
		return Result{}
	}
	return s.proxy.Result()
}
