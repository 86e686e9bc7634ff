package l7

import (
	"crypto/tls"
	"time"

	"github.com/cirque-lb/lb"
)

// TLS returns the state of the client's connection: version, cipher suite, key exchange, protocol and certificates. It
// returns nil if that has no TLS, and after `cache` for a response that the cache fetches. Each call allocates, so prefer
// the fields of Request where they suffice. The result stays valid after the request; do not change its certificates.
// Over TCP it has no TLSUnique, and ExportKeyingMaterial returns an error, unless workers.record_layer is false.
func (s *Session) TLS() *tls.ConnectionState {
	if s.proxy == nil {
		return nil
	}
	return s.proxy.TLS()
}

// Result has the fields of the access log that a Session lacks. It stays valid after the request.
type Result struct {
	Status    int           // that the client got; 0: none
	Reason    lb.Reason     // "" for a complete response of a backend or a route
	Backend   string        // address in the last attempt, also of one that the cache made; "": none
	Attempts  int           // including those of the cache
	BytesIn   int64         // of the request's body
	BytesOut  int64         // of the response's body
	Duration  time.Duration // from the request's head until now
	Connect   time.Duration // to open the connection of the last attempt; 0: it opened none
	FirstByte time.Duration // from the request's head to the response's head, at the backend; 0: no response
	Cache     string        // hit, stale, refreshed, miss, joined or pass; "": the request passed no cache
}

// Result returns the outcome of the request in a Log phase, and the zero value in other phases.
func (s *Session) Result() Result {
	if s.proxy == nil {
		return Result{}
	}
	return s.proxy.Result()
}
