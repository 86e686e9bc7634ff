#!/usr/bin/env bash
# Pebble 2.10.1, the test CA of Let's Encrypt, rejects about one renewal in 256 with status 500. An order may name the
# certificate that it replaces (RFC 9773, section 4.1) by the DER bytes of its serial number. These begin with a zero if the
# first bit of the number is set, and Pebble stores the number without it. Its serial numbers are random, so a test of
# renewals fails only now and then. The client is acmez 3.1.7.
#
# Output:
#   first bit clear: accepted
#   first bit set: 500 could not find an order for the given certificate
#
# Needs go, ip, and root or user namespaces.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

cat >main.go <<'GO'
package main

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/mholt/acmez/v3/acme"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func main() {
	ctx := context.Background()
	newKey := func() *ecdsa.PrivateKey { return must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader)) }
	client := &acme.Client{Directory: "https://localhost:14000/dir", PollInterval: time.Millisecond}
	account := must(client.NewAccount(ctx, acme.Account{TermsOfServiceAgreed: true, PrivateKey: newKey()}))
	names := []acme.Identifier{{Type: "dns", Value: "shop.example"}}
	request := must(x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{DNSNames: []string{"shop.example"}}, newKey()))
	issue := func() *x509.Certificate {
		order := must(client.NewOrder(ctx, account, acme.Order{Identifiers: names}))
		if a := must(client.GetAuthorization(ctx, account, order.Authorizations[0])); a.Status != acme.StatusValid {
			must(client.InitiateChallenge(ctx, account, a.Challenges[0]))
			must(client.PollAuthorization(ctx, account, a))
		}
		order = must(client.FinalizeOrder(ctx, account, order, request))
		block, _ := pem.Decode(must(client.GetCertificateChain(ctx, account, order.Certificate))[0].ChainPEM)
		return must(x509.ParseCertificate(block.Bytes))
	}
	for bit, state := range []string{"clear", "set"} {
		for range 5000 {
			leaf := issue()
			if int(leaf.SerialNumber.Bytes()[0]>>7) != bit {
				continue
			}
			_, err := client.NewOrder(ctx, account, acme.Order{Identifiers: names, Replaces: must(acme.ARIUniqueIdentifier(leaf))})
			result := "accepted"
			if problem := (acme.Problem{}); errors.As(err, &problem) {
				result = fmt.Sprint(problem.Status, " ", strings.Split(problem.Detail, ":")[0])
			} else if err != nil {
				panic(err)
			}
			fmt.Printf("first bit %s: %s\n", state, result)
			break
		}
	}
}
GO
go mod init finding 2>/dev/null
go get github.com/mholt/acmez/v3/acme@v3.1.7 github.com/letsencrypt/pebble/v2/cmd/pebble@v2.10.1 2>/dev/null
go build -o . . github.com/letsencrypt/pebble/v2/cmd/pebble
certs=$(go list -m -f '{{.Dir}}' github.com/letsencrypt/pebble/v2)/test/certs
cat >pebble.json <<JSON
{ "pebble": { "listenAddress": "127.0.0.1:14000", "certificate": "$certs/localhost/cert.pem", "privateKey": "$certs/localhost/key.pem",
  "retryAfter": { "authz": 0, "order": 0 } } }
JSON

export SSL_CERT_FILE=$certs/pebble.minica.pem PEBBLE_VA_ALWAYS_VALID=1 PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 PEBBLE_AUTHZREUSE=100
unshare -rnpf --kill-child sh -c 'ip link set lo up; ./pebble -config pebble.json >log 2>&1 & sleep 3; timeout 600 ./finding' | tee seen
diff - seen <<'WANT'
first bit clear: accepted
first bit set: 500 could not find an order for the given certificate
WANT
