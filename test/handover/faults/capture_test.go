package main

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

func TestTheCheckFindsRecordsOutOfSequence(t *testing.T) {
	for _, suite := range slices.Compact(slices.Sorted(slices.Values(suites))) {
		whole := captureOf(t, suite)
		records := split(whole.received)
		last := len(records) - 1
		damaged := slices.Clone(records[last])
		damaged[len(damaged)-1]++
		for _, c := range []struct {
			name    string
			records [][]byte
			want    error
		}{
			{"unchanged", records, nil},
			{"incomplete at the end", slices.Concat(records[:last], [][]byte{records[last][:9]}), nil},
			{"repeated", slices.Insert(slices.Clone(records), last, records[last-2]), errReused},
			{"omitted", slices.Delete(slices.Clone(records), last-1, last), errInvalid},
			{"damaged", slices.Concat(records[:last], [][]byte{damaged}), errInvalid},
		} {
			changed := whole
			changed.received = slices.Concat(c.records...)
			if n, err := changed.check(); !errors.Is(err, c.want) || n < 3 {
				t.Errorf("%s, %s: got %v after %d records, want %v", tls.CipherSuiteName(whole.suite), c.name, err, n, c.want)
			}
		}
	}
}

// captureOf returns the capture of five lines from crypto/tls.
func captureOf(t *testing.T, suite uint16) capture {
	config := &tls.Config{Certificates: []tls.Certificate{certtest.SelfSigned(time.Hour, "lab.example").TLS()}}
	origin, err := rig.TCPOrigin(func(raw net.Conn) {
		c := tls.Server(raw, config)
		defer c.Close()
		for n := range 5 {
			fmt.Fprint(c, line(n))
			io.CopyN(io.Discard, c, int64(len(line(n))))
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	defer origin.Close()
	c, err := connect(origin.Addr, "tls", suite)
	if err != nil {
		t.Fatal(err)
	}
	defer c.wire.Conn.Close()
	<-c.ended
	if c.lines.Load() != 5 {
		t.Fatalf("%s received %d lines: %v", c.name, c.lines.Load(), c.err())
	}
	return c.capture()
}
