package proxy

import (
	"crypto/tls"
	"io"
	"net"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/l7/internal/engine"
)

// recordReader reads no byte ahead, as OpenSSL does.
type recordReader struct{ net.Conn }

func (r recordReader) Read(p []byte) (int, error) { return r.Conn.Read(p[:1]) }

// Unread bytes would turn the close of a client into an RST, which discards its unsent data.
func TestAClientThatOnlyWritesHasNothingToRead(t *testing.T) {
	t.Parallel()
	for _, more := range []string{"", ", client_ca: ca.pem"} {
		a, arrived := newAuthority("ca"), make(chan string)
		o := startOrigin(t, func(c *peer) { arrived <- c.line(); c.line(); c.send("bye\n") })
		files := map[string][]byte{"ca.pem": a.PEM()}
		l := startLabTLS(t, a, labOptions{files: files}, streamTLS(more, "pool: app", namedPool("app", o.addr)))
		config := &tls.Config{RootCAs: a.Pool(), ServerName: "a.example", Certificates: []tls.Certificate{a.pair("c")}, ClientSessionCache: tls.NewLRUClientSessionCache(1)}
		for _, resumes := range []bool{false, true} {
			raw := l.dial()
			c := tls.Client(recordReader{raw.Conn}, config)
			newPeer(t, c).send("message\n")
			if got := <-arrived; got != "message" || c.ConnectionState().DidResume != resumes {
				t.Fatalf("the backend got %q, resumed: %v", got, c.ConnectionState().DidResume)
			}
			socket, _ := raw.Conn.(*net.TCPConn).SyscallConn()
			socket.Control(func(fd uintptr) {
				if !engine.IsSilent(int(fd)) {
					t.Error("the client has unread bytes")
				}
			})
			io.WriteString(c, "answer\n")
			if got := newPeer(t, c).readAll(); !strings.HasPrefix(got, "bye") {
				t.Errorf("got %q", got)
			}
		}
	}
}
