package tlsrecord

import (
	"bytes"
	"crypto/tls"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

func unhex(s string) []byte { return must(hex.DecodeString(s)) }

// rfc8448 returns both sides of RFC 8448, section 3, after the handshake.
func rfc8448(t testing.TB) (client, server *Layer) {
	const clientSecret = "9e40646ce79a7f9dc05af8889bce6552875afa0b06df0087f792ebb7c17504a5"
	const serverSecret = "a11af9f05531f856ad47116b45a950328204b4f44bfb6b3a4b4f1f3fcb631643"
	state := func(client bool, in, out string) *Layer {
		return attach(t, must(json.Marshal(State{Version: tls.VersionTLS13, Suite: tls.TLS_AES_128_GCM_SHA256, Client: client,
			In: Keys{Secret: unhex(in)}, Out: Keys{Secret: unhex(out)}})))
	}
	return state(true, serverSecret, clientSecret), state(false, clientSecret, serverSecret)
}

func TestLayerReproducesRFC8448(t *testing.T) {
	ticket := unhex("17030300de3a6b8f90414a97d6959c3487680de5134a2b240e6cffac116e95d41d6af8f6b580dcf3d11d63c758db289a015940252f55713e061d" +
		"c13e078891a38efbcf5753ad8ef170ad3c7353d16d9da773b9ca7f2b9fa1b6c0d4a3d03f75e09c30ba1e62972ac46f75f7b981be63439b2999ce13064615" +
		"139891d5e4c5b406f16e3fc181a77ca475840025db2f0a77f81b5ab05b94c01346755f69232c86519d86cbeeac87aac347d143f9605d64f650db4d023e70" +
		"e952ca49fe5137121c74bc2697687e248746d6df353005f3bce18696129c8153556b3b6c6779b37bf15985684f")
	fromClient := unhex("1703030043a23f7054b62c94d0affafe8228ba55cbefacea42f914aa66bcab3f2b9819a8a5b46b395bd54a9a20441e2b62974e1f5a6292" +
		"a2977014bd1e3deae63aeebb21694915e4" + "1703030013c9872760655666b74d7ff1153efd6db6d0b0e3")
	fromServer := unhex("17030300432e937e11ef4ac740e538ad36005fc4a46932fc3225d05f82aa1b36e30efaf97d90e6dffc602dcb501a59a8fcc49c4bf2e5f0" +
		"a21c0047c2abf332540dd032e167c2955d" + "1703030013b58fd67166ebf599d24720cfbe7efa7a8864a9")
	data := make([]byte, 50)
	for i := range data {
		data[i] = byte(i)
	}
	client, server := rfc8448(t)
	server.out.sequence = 1 // after the ticket
	for l, want := range map[*Layer][]byte{client: fromClient, server: fromServer} {
		if got := l.AppendCloseNotify(l.Seal(nil, data)); !bytes.Equal(got, want) {
			t.Errorf("sealed %x, want %x", got, want)
		}
	}
	for l, input := range map[*Layer][]byte{client: slices.Concat(ticket, fromServer), server: fromClient} {
		if got, err := openAll(l, input); !bytes.Equal(got, data) || err != io.EOF {
			t.Errorf("opened %x, %v; want %x, EOF", got, err, data)
		}
	}
}

func TestLayerWorksInPlaceWithoutAllocations(t *testing.T) {
	for _, s := range suites {
		clientConfig, serverConfig := configs(s.version(), s.id)
		client, server := connect(t, clientConfig, serverConfig, nil)
		head, want := client.layer.Headroom(), bytes.Repeat([]byte("0123456789abcdef"), MaxPlaintext/16)
		buffer := make([]byte, head+len(want)+client.layer.Tailroom())
		allocations := testing.AllocsPerRun(20, func() {
			copy(buffer[head:], want)
			record := client.layer.Seal(buffer[:0], buffer[head:head+len(want)])
			got, err := server.layer.Open(record[head:], record)
			if err != nil || !bytes.Equal(got, want) || &got[0] != &buffer[head] || len(record) != len(buffer) {
				t.Fatalf("suite %#x: the data has moved or changed: %v", s.id, err)
			}
		})
		if allocations > 0 {
			t.Errorf("suite %#x: %v allocations per record", s.id, allocations)
		}
	}
}

func TestCaptureTakesResumedSessionsAndClientCertificates(t *testing.T) {
	for _, s := range suites {
		for _, auth := range []tls.ClientAuthType{tls.NoClientCert, tls.RequireAnyClientCert} {
			clientConfig, serverConfig := configs(s.version(), s.id)
			clientConfig.Certificates, serverConfig.ClientAuth = certificates()[:1], auth
			for i := range 3 { // the third has the ticket of a resumed session
				client, server := connect(t, clientConfig, serverConfig, nil)
				if resumed := server.tls.ConnectionState().DidResume; resumed != (i > 0) || client.layer == nil || server.layer == nil {
					t.Fatalf("suite %#x, connection %d: resumed %v, fallbacks %q and %q",
						s.id, i, resumed, client.fallback, server.fallback)
				}
				compareOutput(t, client, []byte("ping"))
				compareOutput(t, server, []byte("pong"))
			}
		}
	}
}

func TestCaptureFallsBack(t *testing.T) {
	const gcm = tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256
	for name, c := range map[string]struct {
		version, suite uint16
		before         func(*Capture)
		want           Fallback
	}{
		"CBC":                {tls.VersionTLS12, tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA, nil, OtherSuite},
		"a wrong secret":     {tls.VersionTLS12, gcm, func(c *Capture) { c.master[0]++ }, UnprovenKeys},
		"an unseen Finished": {tls.VersionTLS12, gcm, func(c *Capture) { c.last = nil }, UnprovenKeys},
		"no key log":         {tls.VersionTLS13, tls.TLS_AES_128_GCM_SHA256, func(c *Capture) { c.serverSecret = nil }, UnprovenKeys},
	} {
		clientConfig, serverConfig := configs(c.version, c.suite)
		client, server := connect(t, clientConfig, serverConfig, c.before)
		if client.fallback != c.want || server.fallback != c.want || client.layer != nil || server.layer != nil {
			t.Errorf("%s: got %q and %q, want %q", name, client.fallback, server.fallback, c.want)
		}
	}
}

func TestLayerRejects(t *testing.T) {
	const handshake, data = "\x16", "\x17"
	for name, c := range map[string]struct {
		records []string // type and content
		want    tls.AlertError
	}{
		"a ticket from a client":         {[]string{handshake + "\x04\x00\x00\x01a"}, unexpectedMessage},
		"an empty handshake record":      {[]string{handshake}, unexpectedMessage},
		"data within a message":          {[]string{handshake + "\x18\x00", data + "a"}, unexpectedMessage},
		"a message behind a KeyUpdate":   {[]string{handshake + "\x18\x00\x00\x01\x00\x18"}, unexpectedMessage},
		"an unknown request for updates": {[]string{handshake + "\x18\x00\x00\x01\x02"}, decodeError},
		"ChangeCipherSpec":               {[]string{"\x14\x01"}, unexpectedMessage},
	} {
		client, server := rfc8448(t)
		var input []byte
		for _, r := range c.records {
			input = client.seal(input, r[0], []byte(r[1:]))
		}
		_, err := openAll(server, input)
		if _, err = openAll(client, server.AppendAlert(nil, err)); !errors.Is(err, c.want) {
			t.Errorf("%s: the client got %v, want %v", name, err, c.want)
		}
	}
}

func TestLayerChangesItsKeyAtTheLimitAndOnceForManyRequests(t *testing.T) {
	client, server := rfc8448(t)
	server.out.sequence, client.in.sequence = updateAfter-1, updateAfter-1
	send := func(wantSequence uint64) {
		t.Helper()
		got, err := openAll(client, server.Seal(server.AppendUpdate(nil), []byte("a")))
		if string(got) != "a" || err != nil || server.out.sequence != wantSequence {
			t.Fatalf("got %q, %v at sequence number %d, want %d", got, err, server.out.sequence, wantSequence)
		}
	}
	send(updateAfter)
	send(1)
	for range 5 {
		if _, err := openAll(server, forge(client, stepUpdate, []byte{1})[0]); err != nil {
			t.Fatal(err)
		}
	}
	send(1)
	send(2)
}

// keystreams observes a connection whose data is all zeros, so that a repeated nonce shows as a repeated ciphertext.
type keystreams map[[16]byte]bool

func (seen keystreams) repeats(l *Layer, size int) bool {
	l.AppendUpdate(nil)
	stream := [16]byte(l.Seal(nil, make([]byte, size))[l.Headroom():])
	defer func() { seen[stream] = true }()
	return seen[stream]
}

func TestLayerNeverRepeatsANonce(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		s := rapid.SampledFrom(suites[:]).Draw(r, "suite")
		l, seen := &Layer{suite: &s, in: direction{secret: [48]byte{1}}, out: direction{secret: [48]byte{2}}}, keystreams{}
		r.Repeat(map[string]func(*rapid.T){
			"move":    func(*rapid.T) { l = move(t, l) },
			"shrink":  func(*rapid.T) { l.Shrink() },
			"request": func(*rapid.T) { l.updateDue = s.tls13 },
			"seal": func(r *rapid.T) {
				if seen.repeats(l, rapid.IntRange(16, 99).Draw(r, "size")) {
					r.Fatal("a nonce was used twice")
				}
			},
		})
		// The planted fault: two processes attach the same state.
		encoded := must(json.Marshal(l.Detach()))
		if seen.repeats(attach(t, encoded), 20) || !seen.repeats(attach(t, encoded), 30) {
			r.Fatal("the observer misses a second holder")
		}
	})
}

func TestStateHasOneHolder(t *testing.T) {
	l, _ := rfc8448(t)
	s := l.Detach()
	copied := s
	must(Attach(&s))
	if _, err := Attach(&copied); err == nil {
		t.Error("a state was attached twice")
	}
	defer func() {
		if recover() == nil {
			t.Error("a layer seals after Detach")
		}
	}()
	l.Seal(nil, []byte("a"))
}
