package main

import (
	"bytes"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// newNgtcp2 returns gtlsclient, the client of ngtcp2 with GnuTLS.
func newNgtcp2() (client, error) {
	program, err := rig.Debian("trixie", "ngtcp2-client", "gtlsclient")
	return func(t *trial, v visit) error {
		options, evidence := ngtcp2Options(v)
		ip, port, _ := net.SplitHostPort(t.relay.Addr())
		c := exec.CommandContext(t.ctx, program, append(strings.Fields(options), ip, port)...)
		for _, name := range v.names() {
			c.Args = append(c.Args, "https://"+host+"/"+name)
		}
		c.Dir = t.dir
		log, err := c.CombinedOutput()
		for _, name := range v.names() {
			file := filepath.Join(t.dir, name)
			if got, _ := os.ReadFile(file); err != nil || !bytes.Equal(got, content(name)) {
				return fmt.Errorf("%s differs, with %d bytes (%v); the log ends with\n%s", name, len(got), err, log[max(0, len(log)-1000):])
			}
			os.Remove(file)
		}
		if !regexp.MustCompile(evidence).Match(log) {
			return fmt.Errorf("the log lacks %q", evidence)
		}
		return nil
	}, err
}

// ngtcp2Options also returns a regular expression that the log must match.
func ngtcp2Options(v visit) (options, evidence string) {
	switch {
	case v.smallWindows:
		options = "--max-data=256K --max-stream-data-bidi-local=64K --max-window=0 --max-stream-window=0"
	case v.chacha:
		options, evidence = "--ciphers=NORMAL:-VERS-ALL:+VERS-TLS1.3:-CIPHER-ALL:+CHACHA20-POLY1305:%DISABLE_TLS13_COMPAT_MODE", "suite is CHACHA20"
	case v.updatesKey:
		options, evidence = "--key-update=500ms --delay-stream=1s", "key update confirmed"
	case v.migrates:
		options, evidence = "--change-local-addr=500ms --delay-stream=1s", "Path validation against path .* succeeded"
	case v.ecn:
		evidence = "path is ECN capable"
	case v.keepsSession:
		options = "--session-file=session --tp-file=parameters --token-file=token --wait-for-ticket"
	case v.version != 0: // v1 comes first, because ngtcp2 fails the handshake with quic-go after it has negotiated v2
		options = fmt.Sprintf("--version=%#x --preferred-versions=v1,v2", v.version)
	}
	return options +
		" --download=. --exit-on-all-streams-close --no-quic-dump --no-http-dump --handshake-timeout=60s --sni=" + host, evidence
}
