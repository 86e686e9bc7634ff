package proxy

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/porttest"
)

// openssl s_server renegotiates when it reads a line "R".
func TestBackendsMayRenegotiateForACertificate(t *testing.T) {
	t.Parallel()
	program, err := exec.LookPath("openssl")
	if err != nil {
		t.Skip("needs openssl")
	}
	a, dir := newAuthority("ca"), t.TempDir()
	files := map[string][]byte{"ca.pem": a.PEM()}
	files["s.pem"], files["s.key"] = a.issue("o", "127.0.0.1")
	files["c.pem"], files["c.key"] = a.issue("the proxy")
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, name), text, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	address := porttest.Address(t)
	server := exec.Command(program, "s_server", "-accept", address,
		"-tls1_2", "-cert", "s.pem", "-key", "s.key", "-CAfile", "ca.pem", "-naccept", "1")
	server.Dir = dir
	in, err := server.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := server.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	server.Stderr = server.Stdout
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { server.Process.Kill(); server.Wait() })
	seen := &seenText{r: out}
	seen.until(t, "ACCEPT")

	p := startLab(t, labOptions{files: files}, poolTLS(" ca: ca.pem, cert: c.pem, key: c.key ", "http1", address)).dial()
	for i := range 2 {
		body := strings.Repeat("x", 300_000) + fmt.Sprint("end", i)
		half := len(body) / 2
		p.send(fmt.Sprintf("PUT /%d HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s", i, len(body), body[:half]))
		seen.until(t, "xxx")
		io.WriteString(in, "R\n")
		seen.until(t, "SSL_do_handshake")
		p.send(body[half:])
		seen.until(t, body[len(body)-4:])
		io.WriteString(in, "HTTP/1.1 200 OK\nContent-Length: 2\n\nok")
		p.response().want(t, "200", "ok")
	}
	if !strings.Contains(seen.text, "the proxy") {
		t.Errorf("the backend saw no certificate:\n%s", shorten(seen.text))
	}
}

// seenText collects the output of a program.
type seenText struct {
	r    io.Reader
	text string
	done int // length of text that until has passed
}

func (s *seenText) until(t *testing.T, mark string) {
	t.Helper()
	late := time.AfterFunc(patience, func() { s.r.(io.Closer).Close() })
	defer late.Stop()
	buffer := make([]byte, 64<<10)
	for !strings.Contains(s.text[s.done:], mark) {
		n, err := s.r.Read(buffer)
		s.text += string(buffer[:n])
		if err != nil {
			t.Fatalf("no %q: %v\n%s", mark, err, shorten(s.text[s.done:]))
		}
	}
	s.done += strings.Index(s.text[s.done:], mark) + len(mark)
}
