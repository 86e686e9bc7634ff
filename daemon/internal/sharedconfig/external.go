package sharedconfig

import (
	"context"
	"crypto/tls"
	"fmt"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/certfile"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/textfile"
)

// External is a Store backed by an etcd cluster that the operator runs. The cluster.store setting configures it.
type External struct{ client *clientv3.Client }

// OpenExternal reads the TLS files, and connects in the background.
func OpenExternal(s *config.StoreSettings) (*External, error) {
	secure, err := clientTLS(s)
	if err != nil {
		return nil, fmt.Errorf("cluster.store: %w", err)
	}
	// Shorten gRPC's delay between connection attempts, which by default grows to two minutes.
	redial := grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: requestTime}
	redial.Backoff.BaseDelay, redial.Backoff.MaxDelay = retryEvery/2, 2*retryEvery
	c, err := clientv3.New(clientv3.Config{
		Endpoints: s.URL, TLS: secure, Logger: zap.NewNop(), DialOptions: []grpc.DialOption{grpc.WithConnectParams(redial)},
		DialKeepAliveTime: 10 * time.Second, DialKeepAliveTimeout: requestTime,
	})
	if err != nil {
		return nil, fmt.Errorf("cluster.store: %w", err)
	}
	return &External{c}, nil
}

// clientTLS returns the settings for https URLs. Each handshake reads the client certificate, so that a renewal
// needs no restart.
func clientTLS(s *config.StoreSettings) (*tls.Config, error) {
	roots, err := certfile.Read(s.CA, os.ReadFile)
	if err != nil {
		return nil, err
	}
	c, err := certfile.ClientTLS(roots, certfile.File{}, certfile.File{})
	if err != nil || s.Cert == "" {
		return c, err
	}
	c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		cert, err := os.ReadFile(s.Cert)
		if err != nil {
			return nil, err
		}
		key, err := os.ReadFile(s.Key)
		if err != nil {
			return nil, err
		}
		pair, err := tls.X509KeyPair(textfile.Decode(cert), textfile.Decode(key))
		return &pair, err
	}
	_, err = c.GetClientCertificate(nil)
	return c, err
}

// Client implements Store. lbd does not recover an external store, so the incarnation is always 1.
func (e *External) Client() (*clientv3.Client, uint64, error) { return e.client, 1, nil }

// Create implements Store; the store exists already.
func (e *External) Create(context.Context) error { return nil }

// Changed implements Store; the client never changes.
func (e *External) Changed() <-chan struct{} { return nil }

// Status implements Store. It leaves the quorum fields unset; Replica.Status fills them in.
func (e *External) Status() api.StoreStatus { return api.StoreStatus{External: true, Incarnation: 1} }

// Close ends all requests.
func (e *External) Close() { _ = e.client.Close() }
