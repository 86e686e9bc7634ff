package engine

import (
	"net/netip"
	"strings"
	"testing"
)

func TestOnlyGlobalAddressesArePublic(t *testing.T) {
	for all, want := range map[string]bool{
		"1.2.3.4 ::ffff:1.2.3.4 64:ff9b::1.2.3.4 2600::1 172.32.0.1":                                                  true,
		"0.0.0.0 0.1.2.3 127.0.0.2 10.0.0.1 172.31.0.1 169.254.169.254 100.100.100.200 224.0.0.1 255.255.255.255":     false,
		":: ::1 ::ffff:10.0.0.1 ::10.0.0.1 64:ff9b::10.0.0.1 2002:a00:1:: fd00::1 fe80::1 fec0::1 ff02::1 2600::1%lo": false,
	} {
		for text := range strings.FieldsSeq(all) {
			if isPublic(netip.MustParseAddr(text)) != want {
				t.Errorf("isPublic(%s) is not %v", text, want)
			}
		}
	}
}

func TestAnAddressWithOnlyALocalRouteDoesNotLeaveTheHost(t *testing.T) {
	if leavesHost(netip.MustParseAddr("127.1.2.3")) {
		t.Error("an address that no interface has counts as another host's")
	}
}
