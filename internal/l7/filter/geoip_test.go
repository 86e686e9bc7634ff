package filter

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/mmdbtest"
	"github.com/cirque-lb/lb/internal/testing/proxytest"
)

const geoSection = "geoip: { country: geo.mmdb, as: geo.mmdb }\n"

func TestConditionsTestTheCountryAndTheAS(t *testing.T) {
	good := map[string][]byte{"geo.mmdb": mmdbtest.File(t, "127.0.0.0/8", mmdbtest.GeoLite("NO", 64496))}
	lacking := map[string][]byte{"geo.mmdb": mmdbtest.File(t, "10.0.0.0/8", mmdbtest.GeoLite("NO", 64496))}
	for match, want := range map[string][2]int{ // for a known and for an unknown client
		"country: [de, no]": {403, 200}, "country: DE": {200, 200}, "as: [65000, 64496]": {403, 200}, "country: NO, as: 1": {200, 200},
		"not: { country: NO }": {200, 403},
	} {
		for _, routes := range []string{
			"{ match: { %s }, respond: { status: 403 } }, { respond: {} }",
			"{ filters: [{ access: { deny: 0.0.0.0/0 }, when: { %s } }], respond: {} }",
		} {
			document := geoSection + "routes: [" + fmt.Sprintf(routes, match) + "]"
			kept, err := readFiles(t, document, good, map[string][]byte{"geo.mmdb": good["geo.mmdb"][:100]})
			if got := [2]int{statusOf(t, document, kept), statusOf(t, document, lacking)}; got != want || err == nil {
				t.Errorf("%s: got %v and the report %v, want %v", document, got, err, want)
			}
		}
	}
}

func TestALimitCountsAllClientsOfAnASTogether(t *testing.T) {
	files := map[string][]byte{"geo.mmdb": mmdbtest.File(t, "192.0.2.0/24", mmdbtest.GeoLite("NO", 64496))}
	p := proxytest.StartWithFiles(t, All, files, geoSection+`
trusted: [127.0.0.0/8]
routes: [{ filters: [rate_limit: { rate: 1/h, burst: 1, by: "{client.as}" }], respond: { text: "{client.country} {client.as}" } }]`)
	for _, c := range [][2]string{{"192.0.2.1", "200 NO 64496"}, {"192.0.2.2", "429"}, {"192.0.3.1", "200"}, {"192.0.3.2", "200"}} {
		r, _ := http.NewRequest("GET", p.URL, nil)
		r.Header.Set("X-Forwarded-For", c[0])
		r.Close = true
		res, err := http.DefaultTransport.RoundTrip(r)
		if err != nil {
			t.Fatal(err)
		}
		body, _ := io.ReadAll(res.Body)
		res.Body.Close()
		if got := fmt.Sprintf("%d %s", res.StatusCode, body); !strings.HasPrefix(got, c[1]) {
			t.Errorf("%s: got %q, want %q", c[0], got, c[1])
		}
	}
}

func TestCountriesAndSystemsNeedTheirDatabase(t *testing.T) {
	for document, want := range map[string]string{
		"routes: [{ match: { country: DE }, respond: {} }]":              "country needs a database",
		"routes: [{ match: { not: { as: 1 } }, respond: {} }]":           "as needs a database",
		"log: { fields: { as: '{client.as}' } }":                         "{client.as} needs a database",
		geoSection + "routes: [{ match: { country: UK }, respond: {} }]": "not the code of a country",
		"geoip: { as: geo.tar.gz }":                                      "does not end with .mmdb",
	} {
		if _, err := proxytest.Parse(All, document); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %q", document, err, want)
		}
	}
}
