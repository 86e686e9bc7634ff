package filter

import (
	"encoding/binary"
	"encoding/hex"
	"math/rand/v2"
	"unsafe"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// Give each request an ID, which is sent to the backend and the client, and appears in the access log.
type requestIDSettings struct {
	// Header that carries the ID, both in the request to the backend and in the response.
	Header string `yaml:"header" default:"x-request-id"`
	// Whether lbd keeps an ID that a request already has. With `trusted`, it keeps only IDs from trusted proxies.
	Keep string `yaml:"keep" default:"trusted" one:"trusted|always|never"`
}

// requestID gives each request an ID, which the log lines of all services can share:
//
//	request_id: { header: x-request-id, keep: trusted }
//
// The access log shows the ID only if the default header is used. An ID that arrives with the request is replaced if it
// is longer than 128 bytes, or contains anything but letters, digits and . _ - + / = :
func requestID(n config.Node) (l7.Filter, error) {
	var c requestIDSettings
	if err := n.Decode(&c); err != nil {
		return l7.Filter{}, err
	}
	if err := checkName(n.Key("header"), c.Header); err != nil {
		return l7.Filter{}, err
	}
	var ids l7.Local[idState]
	return stock.Extend(l7.Filter{
		Name:         "request_id",
		AddsNoRights: true,
		Request: func(s *l7.Session) (*l7.Response, error) {
			id := ids.Of(s)
			id.text = s.Request.Header.Get(c.Header)
			if kept := c.Keep == "always" || c.Keep == "trusted" && s.Trusted(); !kept || !isValidID(id.text) {
				id.generate()
				s.Request.Header.Set(c.Header, id.text)
			}
			return nil, nil
		},
		Response: func(s *l7.Session, r *l7.Response) error {
			text := ids.Of(s).text
			if text == "" {
				// The request moved here from another worker after its Request phase, so the ID is only in the header.
				text = s.Request.Header.Get(c.Header)
			}
			r.Header.Set(c.Header, text)
			return nil
		},
	}, stock.Extras{
		Movable: func(s *l7.Session) bool {
			return ids.Of(s).text == "" || ids.Of(s).text == s.Request.Header.Get(c.Header)
		},
		PerRequest: true,
		RequestID:  c.Header,
		Overwrites: func(name string) bool { return httpfield.SameName(name, c.Header) },
	}), nil
}

// idState holds a request's ID, and the buffer in which a generated ID is stored.
type idState struct {
	text   string
	memory [32]byte
}

// generate sets a random 128-bit ID. It is unpredictable, because math/rand/v2 uses a ChaCha8 generator that is seeded
// by the operating system.
func (id *idState) generate() {
	var raw [16]byte
	binary.BigEndian.PutUint64(raw[:8], rand.Uint64())
	binary.BigEndian.PutUint64(raw[8:], rand.Uint64())
	hex.Encode(id.memory[:], raw[:])
	id.text = unsafe.String(&id.memory[0], len(id.memory))
}

// isValidID reports whether an ID received from another system is safe to write into logs and shell commands.
func isValidID(s string) bool {
	if s == "" || len(s) > 128 {
		return false
	}
	for _, c := range []byte(s) {
		switch {
		case 'a' <= c|0x20 && c|0x20 <= 'z', '0' <= c && c <= '9':
		case c == '.', c == '_', c == '-', c == '+', c == '/', c == '=', c == ':':
		default:
			return false
		}
	}
	return true
}
