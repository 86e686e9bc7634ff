package discover

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"maps"
	"net"
	"net/http"
	"sync"
	"time"
	"weak"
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

// sharedClient returns the client for a Unix socket, or for TCP if socket is empty. names and texts are the names and
// contents of the CA, client certificate and key. Sources share clients because servers count idle connections too:
// together they need only one connection for each request in progress, which maxWatching and atOnce limit.
func sharedClient(socket string, names []string, texts [][]byte) (*http.Client, error) {
	key := clientKey{socket: socket}
	for i, text := range texts {
		if names[i] != "" {
			key.files[i] = sha256.Sum256(text)
		}
	}
	clients.Lock()
	defer clients.Unlock()
	if client := clients.byKey[key].Value(); client != nil {
		return client, nil
	}
	secure, err := clientTLS(names, texts)
	if err != nil {
		return nil, err
	}
	maps.DeleteFunc(clients.byKey, func(_ clientKey, p weak.Pointer[http.Client]) bool { return p.Value() == nil })
	client := newClient(socket, secure)
	clients.byKey[key] = weak.Make(client)
	return client, nil
}

func clientTLS(names []string, texts [][]byte) (*tls.Config, error) {
	c := &tls.Config{}
	if names[0] != "" {
		c.RootCAs = x509.NewCertPool()
		if !c.RootCAs.AppendCertsFromPEM(texts[0]) {
			return nil, fmt.Errorf("%s holds no certificate", names[0])
		}
	}
	if names[1] != "" {
		pair, err := tls.X509KeyPair(texts[1], texts[2])
		if err != nil {
			return nil, fmt.Errorf("%s and %s: %w", names[1], names[2], err)
		}
		c.Certificates = []tls.Certificate{pair}
	}
	return c, nil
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
