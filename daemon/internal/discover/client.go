package discover

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"maps"
	"net"
	"net/http"
	"sync"
	"time"
	"weak"

	"github.com/cirque-lb/lb/internal/certfile"
)

const dialTime = 3 * time.Second

// clients holds the HTTP clients that sources use. An entry does not keep its client alive, and the connections of an
// unused client end with their idle timeout.
var clients = struct {
	sync.Mutex
	byKey map[clientKey]weak.Pointer[http.Client]
}{byKey: map[clientKey]weak.Pointer[http.Client]{}}

// clientKey is what two sources must have in common to use the same connection. Tokens travel with each request.
type clientKey struct {
	socket string
	files  [3][sha256.Size]byte
}

// sharedClient returns the client for a Unix socket, or for TCP if socket is empty. Sources share clients because servers
// count idle connections too: together they need only one connection for each request in progress, which maxWatching and
// atOnce limit.
func sharedClient(socket string, ca, cert, private certfile.File) (*http.Client, error) {
	key := clientKey{socket: socket}
	for i, f := range []certfile.File{ca, cert, private} {
		if f.Name != "" {
			key.files[i] = sha256.Sum256(f.Text)
		}
	}
	clients.Lock()
	defer clients.Unlock()
	if client := clients.byKey[key].Value(); client != nil {
		return client, nil
	}
	secure, err := certfile.ClientTLS(ca, cert, private)
	if err != nil {
		return nil, err
	}
	maps.DeleteFunc(clients.byKey, func(_ clientKey, p weak.Pointer[http.Client]) bool { return p.Value() == nil })
	client := newClient(socket, secure)
	clients.byKey[key] = weak.Make(client)
	return client, nil
}

// newClient returns a client that detects a dead server within a minute, even during a request that waits for changes.
func newClient(socket string, secure *tls.Config) *http.Client {
	dialer := net.Dialer{
		Timeout: dialTime, KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: 15 * time.Second, Interval: 10 * time.Second, Count: 3},
	}
	return &http.Client{Transport: &http.Transport{
		Proxy: http.ProxyFromEnvironment,
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			if socket != "" {
				network, address = "unix", socket
			}
			return dialer.DialContext(ctx, network, address)
		},
		TLSClientConfig: secure, TLSHandshakeTimeout: dialTime, ForceAttemptHTTP2: true,
		HTTP2:           &http.HTTP2Config{SendPingTimeout: 30 * time.Second, PingTimeout: 15 * time.Second},
		IdleConnTimeout: time.Minute, MaxIdleConnsPerHost: atOnce,
	}}
}
