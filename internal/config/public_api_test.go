package config_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
)

// Whatever is wrong with a document, and wherever a secret stands in it, the public
// form of its errors has places and codes and no word of the document.
func TestPublicErrorsQuoteNothingOfTheDocument(t *testing.T) {
	const secret = "s3cr3t-tok"
	for _, text := range []string{
		"pools: { " + secret + ": 1 }",
		secret + ": 1",
		"listeners: { web: { bind: " + secret + " } }",
		"listeners: { web: { bind: \":80\", protocol: " + secret + " } }",
		"listeners: { web: { bind: \":80\", idle_timeout: " + secret + " } }",
		"routes: [ { pool: " + secret + " } ]",
		"routes: [ { match: { host: [\"" + secret + " x\"] }, respond: 404 } ]",
		"routes: [ { match: { header: { \"" + secret + " x\": y } }, pool: a } ]",
		"routes: [ { match: { path: \"~(" + secret + "\" }, pool: a } ]",
		"routes: [ { filters: [ " + secret + ": {} ], pool: a } ]",
		"a: *" + secret,
		"a: [ " + secret,
		"a: \"" + secret,
		"a: { b: " + secret + " } }",
		"pools: { a: { backends: [ \"http://user:" + secret + "@x\" ] } }",
		"pools: { a: { tls: { ca: " + secret + " }, backends: [ \"a\" ] } }\nlisteners: { web: { bind: \":80\", tls: " + secret + " } }",
	} {
		_, err := config.Parse([]byte(text), config.Options{File: "lbd.yaml"})
		if err == nil {
			t.Errorf("%s: it is accepted", text)
			continue
		}
		got := api.Public(fmt.Errorf("apply: %w", err))
		if strings.Contains(got, secret) || !strings.HasPrefix(got, "lbd.yaml:1:") || !strings.Contains(got, " LB1") {
			t.Errorf("%s: got %q, want place and code without the secret", text, got)
		}
	}
	if got := api.Public(errors.New("disk full")); got != "disk full" {
		t.Errorf("got %q, want an error that quotes no document as it is", got)
	}
}
