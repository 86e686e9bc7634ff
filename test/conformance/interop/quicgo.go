package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"
	"github.com/quic-go/quic-go/qlog"
	"github.com/quic-go/quic-go/qlogwriter"
)

// quicGo is the client of quic-go, and the receiver of its events.
type quicGo struct {
	sessions               tls.ClientSessionCache
	tokens                 quic.TokenStore
	updatedKey, ecnCapable atomic.Bool
}

func newQUICGo() (client, error) {
	return (&quicGo{sessions: tls.NewLRUClientSessionCache(1), tokens: quic.NewLRUTokenStore(1, 1)}).visit, nil
}

// withoutAES is the only way to make crypto/tls prefer ChaCha20. It needs a new process.
const withoutAES = "GODEBUG=cpu.aes=off"

func (c *quicGo) visit(t *trial, v visit) error {
	if v.chacha && !slices.Contains(os.Environ(), withoutAES) {
		again := exec.CommandContext(t.ctx, os.Args[0], "-only", "quic-go/chacha20")
		again.Env = append(os.Environ(), withoutAES)
		if out, err := again.CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	}
	if v.version == reservedVersion { // quic-go cannot offer it
		if err := servesQUIC(t.relay.Addr()); err != nil {
			return err
		}
	}
	conn, err := c.dial(t, v)
	if err != nil {
		return err
	}
	defer conn.CloseWithError(quic.ApplicationErrorCode(http3.ErrCodeNoError), "")
	h := new(http3.Transport).NewClientConn(conn)
	if err = download(t.ctx, h, v); err == nil && v.migrates {
		err = errors.Join(migrate(t.ctx, conn), download(t.ctx, h, v))
	}
	s := conn.ConnectionState()
	for subject, missing := range map[string]bool{
		"ChaCha20":   v.chacha && s.TLS.CipherSuite != tls.TLS_CHACHA20_POLY1305_SHA256,
		"resumption": v.resumes && !s.TLS.DidResume,
		"key update": v.updatesKey && !c.updatedKey.Load(),
		"ECN":        v.ecn && !c.ecnCapable.Load(),
	} {
		if missing {
			err = errors.Join(err, errors.New("the connection had no "+subject))
		}
	}
	return err
}

func (c *quicGo) dial(t *trial, v visit) (*quic.Conn, error) {
	secure := &tls.Config{InsecureSkipVerify: true, ServerName: host, NextProtos: []string{"h3"}}
	config := &quic.Config{
		HandshakeIdleTimeout: 30 * time.Second, Tracer: func(context.Context, bool, quic.ConnectionID) qlogwriter.Trace { return c },
	}
	switch {
	case v.keepsSession:
		secure.ClientSessionCache, config.TokenStore = c.sessions, c.tokens
	case v.smallWindows:
		config.InitialStreamReceiveWindow, config.MaxStreamReceiveWindow = 64*kb, 64*kb
	case v.version == version2:
		config.Versions = []quic.Version{quic.Version2}
	}
	transport, err := newTransport(t.ctx)
	if err != nil {
		return nil, err
	}
	return transport.DialEarly(t.ctx, net.UDPAddrFromAddrPort(netip.MustParseAddrPort(t.relay.Addr())), secure, config)
}

func newTransport(ctx context.Context) (*quic.Transport, error) {
	socket, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { socket.Close() })
	return &quic.Transport{Conn: socket}, nil
}

func migrate(ctx context.Context, conn *quic.Conn) error {
	transport, err := newTransport(ctx)
	if err != nil {
		return err
	}
	path, err := conn.AddPath(transport)
	if err != nil {
		return err
	}
	return errors.Join(path.Probe(ctx), path.Switch())
}

// download requests all files at once.
func download(ctx context.Context, h *http3.ClientConn, v visit) error {
	errs := make([]error, v.files)
	var running sync.WaitGroup
	for i, name := range v.names() {
		running.Go(func() {
			r, _ := http.NewRequestWithContext(ctx, http3.MethodGet0RTT, "https://"+host+"/"+name, nil)
			res, err := h.RoundTrip(r)
			errs[i] = err
			if err != nil {
				return
			}
			defer res.Body.Close()
			if got, err := io.ReadAll(res.Body); err != nil || !bytes.Equal(got, content(name)) {
				errs[i] = fmt.Errorf("%s differs, with %d bytes (%v)", name, len(got), err)
			}
		})
	}
	running.Wait()
	return cmp.Or(errs...)
}

func (c *quicGo) AddProducer() qlogwriter.Recorder { return c }

func (c *quicGo) Close() error { return nil }

func (c *quicGo) RecordEvent(e qlogwriter.Event) {
	switch e := e.(type) {
	case qlog.KeyUpdated:
		c.updatedKey.Store(e.KeyPhase > 0)
	case qlog.ECNStateUpdated:
		c.ecnCapable.Store(e.State == qlog.ECNStateCapable)
	}
}

// servesQUIC offers a reserved version, and expects a Version Negotiation packet with version 1.
func servesQUIC(addr string) error {
	c, err := net.Dial("udp", addr)
	if err != nil {
		return err
	}
	defer c.Close()
	p := make([]byte, 1200)
	copy(p, append(binary.BigEndian.AppendUint32([]byte{0xc0}, reservedVersion), "\x08receiver\x06sender"...))
	c.SetDeadline(time.Now().Add(3 * time.Second))
	c.Write(p)
	n, err := c.Read(p)
	if _, versions, _ := bytes.Cut(p[:n], []byte("\x00\x00\x00\x00\x06sender\x08receiver")); err == nil &&
		!bytes.Contains(versions, []byte{0, 0, 0, 1}) {
		err = fmt.Errorf("got % x instead of a Version Negotiation packet", p[:n])
	}
	return err
}
