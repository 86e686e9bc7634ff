// Package mmdbtest writes small MMDB files for tests.
package mmdbtest

import (
	"bytes"
	"net"
	"testing"

	"github.com/maxmind/mmdbwriter"
	"github.com/maxmind/mmdbwriter/mmdbtype"
)

// GeoLite returns a record with the fields of MaxMind's databases.
func GeoLite(country string, as uint32) mmdbtype.Map {
	return mmdbtype.Map{
		"country":                        mmdbtype.Map{"iso_code": mmdbtype.String(country)},
		"autonomous_system_number":       mmdbtype.Uint32(as),
		"autonomous_system_organization": mmdbtype.String("Example"),
	}
}

// File returns a database in which one network has a record.
func File(t testing.TB, network string, record mmdbtype.Map) []byte {
	t.Helper()
	tree, err := mmdbwriter.New(mmdbwriter.Options{DatabaseType: "Test", IncludeReservedNetworks: true})
	if err != nil {
		t.Fatal(err)
	}
	_, parsed, err := net.ParseCIDR(network)
	if err != nil {
		t.Fatal(err)
	}
	if err := tree.Insert(parsed, record); err != nil {
		t.Fatal(err)
	}
	var file bytes.Buffer
	if _, err := tree.WriteTo(&file); err != nil {
		t.Fatal(err)
	}
	return file.Bytes()
}
