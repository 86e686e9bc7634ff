package terms

import (
	"cmp"
	"strconv"
)

// Protocol is the IANA number of the transport protocol that a VIP or service uses.
type Protocol uint8

// The transport protocols that Cirque steers.
const (
	TCP Protocol = 6
	UDP Protocol = 17
)

func (p Protocol) String() string {
	switch p {
	case TCP:
		return "tcp"
	case UDP:
		return "udp"
	}
	return "protocol " + strconv.Itoa(int(p))
}

// BackendID identifies a backend by its pool and address. The text form is "pool/address", such as "app/10.0.1.1:8080".
type BackendID struct {
	Pool    string
	Address string
}

func (id BackendID) String() string { return id.Pool + "/" + id.Address }

// Compare orders backends by pool, and then by address as a text.
func (id BackendID) Compare(other BackendID) int {
	return cmp.Or(cmp.Compare(id.Pool, other.Pool), cmp.Compare(id.Address, other.Address))
}

// MarshalText writes "pool/address".
func (id BackendID) MarshalText() ([]byte, error) { return []byte(id.String()), nil }

// UnmarshalText reads "pool/address". It splits at the first slash, because a pool name never contains one.
func (id *BackendID) UnmarshalText(b []byte) error {
	pool, address, _ := cutSlash(string(b))
	*id = BackendID{pool, address}
	return nil
}

func cutSlash(s string) (before, after string, found bool) {
	for i := range len(s) {
		if s[i] == '/' {
			return s[:i], s[i+1:], true
		}
	}
	return s, "", false
}

// FastpathMode selects how XDP programs are attached.
type FastpathMode string

// The modes. Auto tries native, then generic, and then continues without XDP.
const (
	FastpathAuto    FastpathMode = "auto"
	FastpathNative  FastpathMode = "native"
	FastpathGeneric FastpathMode = "generic"
	FastpathOff     FastpathMode = "off"
)
