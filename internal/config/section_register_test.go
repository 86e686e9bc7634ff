package config

import (
	"fmt"
	"strings"
	"testing"
)

func TestAPoolAdmitsOnlyCanonicalAddressesInItsNetworksAndPorts(t *testing.T) {
	c, err := Parse([]byte(`pools:
  some: { register: { networks: [10.0.1.0/24, "2001:db8::/64", "fe80::/64", 127.0.0.0/8], ports: [8080, 9000-9099] } }
  all: { register: { networks: [0.0.0.0/0, "::/0"], ports: 1-65535 } }
  bound: { bind: 10.0.0.1, register: { networks: "::/0", ports: 80 } }
  listed: { backends: ["10.0.1.1:8080"] }
`), Options{})
	if err != nil {
		t.Fatal(err)
	}
	for id, want := range map[string]string{
		"some/10.0.1.1:8080":          "<nil>",
		"some/10.0.1.255:9000":        "<nil>",
		"some/[2001:db8::1]:9099":     "<nil>",
		"some/127.0.0.1:8080":         "<nil>",
		"some/10.0.2.1:8080":          "register.networks",
		"some/10.0.1.1:9100":          "register.ports",
		"some/10.0.1.1:0":             "register.ports",
		"some/10.0.1.1:08080":         "written as 10.0.1.1:8080",
		"some/[::ffff:10.0.1.1]:8080": "written as 10.0.1.1:8080",
		"some/[2001:DB8:0::1]:8080":   "written as [2001:db8::1]:8080",
		"some/[fe80::1%eth0]:8080":    "zone",
		"some/010.0.1.1:8080":         "not an IP address",
		"some/10.0.1.1":               "not an IP address",
		"all/app.internal:80":         "not an IP address",
		"all/unix:/run/app.sock":      "not an IP address",
		"all/192.0.2.1:80":            "<nil>",
		"all/127.0.0.1:80":            "register.networks",
		"all/[::1]:80":                "register.networks",
		"all/169.254.1.1:80":          "register.networks",
		"all/[::ffff:127.0.0.1]:80":   "written as",
		"all/0.0.0.0:80":              "cannot connect",
		"all/[ff02::1]:80":            "cannot connect",
		"bound/[2001:db8::1]:80":      "bind",
		"listed/10.0.1.2:8080":        "no key",
		"gone/10.0.1.2:8080":          "does not exist",
	} {
		pool, address, _ := strings.Cut(id, "/")
		if got := fmt.Sprint(c.Pool(pool).CheckRegistered(address)); !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", id, got, want)
		}
	}
}

func TestTheKeyRegisterIsChecked(t *testing.T) {
	for pool, want := range map[string]string{
		"balance: first, register: { networks: 10.0.0.0/8, ports: 80 }": "registered backends have no order",
		"register: { networks: 10.0.0.0/8 }":                            "ports",
		"register: { ports: 80 }":                                       "networks",
		"register: { networks: [], ports: 80 }":                         "networks",
		"register: { networks: 10.0.0.0/8, ports: 0 }":                  "is not a port",
		"register: { networks: 10.0.0.0/8, ports: 90-80 }":              "is not a port",
		"register: { networks: 10.0.0.0/8, ports: 65536 }":              "is not a port",
	} {
		if _, err := Parse([]byte("pools: { app: { "+pool+" } }"), Options{}); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %q", pool, err, want)
		}
	}
}
