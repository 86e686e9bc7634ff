package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"io"
	"net"
	"os"
	"path/filepath"
	"runtime/debug"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/qlogwriter"
	"github.com/quic-go/quic-go/quicvarint"

	"github.com/cirque-lb/lb/internal/l7/h3"
)

// serveBare is the limit of a proxy that uses quic-go: it responds from memory, and has no backend,
// no log and no checks. The file config has its address, and the certificate lies beside it.
func serveBare(config string, trace bool) error {
	debug.SetGCPercent(800) // 32 MiB between collections, as in a worker of lbd
	addr, err := os.ReadFile(config)
	if err != nil {
		return err
	}
	dir := filepath.Dir(config)
	pair, err := tls.LoadX509KeyPair(filepath.Join(dir, "cert.pem"), filepath.Join(dir, "cert.key"))
	if err != nil {
		return err
	}
	options := &quic.Config{MaxIdleTimeout: patience}
	if trace {
		options.Tracer = func(context.Context, bool, quic.ConnectionID) qlogwriter.Trace { return noTrace{} }
	}
	listener, err := quic.ListenAddr(string(addr), &tls.Config{Certificates: []tls.Certificate{pair}, NextProtos: []string{"h3"}}, options)
	if err != nil {
		return err
	}
	ready, err := net.Listen("tcp", string(addr)) // package rig waits for it
	if err != nil {
		return err
	}
	defer ready.Close()
	for {
		c, err := listener.Accept(context.Background())
		if err != nil {
			return err
		}
		go func() {
			for s, err := c.AcceptStream(c.Context()); err == nil; s, err = c.AcceptStream(c.Context()) {
				go respond(s)
			}
		}()
	}
}

// sizes has the size of the response for each header section of the client, so that no QPACK is decoded.
var sizes = func() map[string]int {
	sizes := map[string]int{}
	for _, r := range []request{page, segment, download, upload} {
		sizes[string(readSection(bytes.NewReader(r.head)))] = r.down
	}
	return sizes
}()

// readSection returns the payload of a HEADERS frame.
func readSection(in quicvarint.Reader) []byte {
	quicvarint.Read(in) // the type
	length, _ := quicvarint.Read(in)
	section := make([]byte, min(length, 4<<10))
	io.ReadFull(in, section)
	return section
}

// respond responds to a request. The client reports errors.
func respond(s *quic.Stream) {
	defer s.Close()
	size := sizes[string(readSection(quicvarint.NewReader(s)))]
	io.Copy(io.Discard, s)
	s.Write(h3.AppendData(append([]byte{headersFrame, byte(len(status200))}, status200...), size))
	s.Write(zeros[:size])
}

// noTrace discards the events of a connection. lbd needs a trace for its budget of unread input.
type noTrace struct{}

func (t noTrace) AddProducer() qlogwriter.Recorder { return t }
func (noTrace) RecordEvent(qlogwriter.Event)       {}
func (noTrace) Close() error                       { return nil }
