package quic

import (
	"crypto/tls"
	"net"
	"strings"
	"testing"
)

func TestShortPacketsOfEndedSocketsGetAReset(t *testing.T) {
	t.Parallel()
	o := Options{TLS: &tls.Config{}, Steered: true, Generated: func(id [IDLength]byte, _ uint16) bool { return id[1] == '0' }}
	client, server := listenUDP(t, "127.0.0.1:0"), listenUDP(t, ":0")
	server.raw.Control(func(fd uintptr) { t.Cleanup(must(Serve(int(fd), o)).Close) })
	to := &net.UDPAddr{IP: net.IPv4(127, 0, 0, 2), Port: server.port()}
	send := func(id string, size int) { client.WriteTo([]byte("@"+id+strings.Repeat(".", size-3)), to) }

	send("#7", maxIgnored+1)
	long := must(client.read()).data // from quic-go
	token := string(long[len(long)-resetTokenSize:])
	send("#0", 30)       // its connection may be open
	send("#7", minReset) // no reset is shorter
	for _, size := range []int{minReset + 1, maxIgnored} {
		send("#7", size)
		p := must(client.read())
		if len(p.data) != size-1 || !strings.HasSuffix(string(p.data), token) || !p.from.udpAddr().IP.Equal(to.IP) {
			t.Errorf("%d bytes to %v got %x from %v, want the token %x", size, to, p.data, p.from.udpAddr(), token)
		}
	}
}
