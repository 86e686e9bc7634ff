package main

import (
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/admin"
)

func TestServiceShowSaysWhereNATIsTranslated(t *testing.T) {
	var out strings.Builder
	err := (&ctl{out: &out, format: "table"}).showService(admin.Service{
		Members: []admin.ServiceBackend{{Address: "10.0.1.1:53"}},
		Translations: []admin.Translation{
			{Hook: "xdp", Nodes: []string{"edge-1"}}, {Hook: "tc", Why: "XDP is generic on eth0", Nodes: []string{"edge-2"}},
		},
	})
	const want = "\ntranslated in XDP on edge-1\ntranslated in traffic control on edge-2: XDP is generic on eth0\n"
	if err != nil || !strings.HasSuffix(out.String(), want) {
		t.Errorf("it shows %q, %v", &out, err)
	}
}
