package main

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
)

// result has what the backend and the client have received, such as "target", "request host" and "response location".
type result map[string]string

func (r result) addHeader(prefix string, h http.Header) {
	for name, values := range h {
		r[prefix+strings.ToLower(name)] = strings.Join(values, "\n")
	}
}

var requestID = regexp.MustCompile(`^[0-9a-zA-Z-]{16,}$`)

// harmless lists all differences that the comparison ignores. examples/sites/README.md quotes the texts.
var harmless = []struct {
	text    string
	keys    string // a pattern
	applies func(key string, peer, own result) bool
}{
	{"`Date` and `Server` of a response", "^response (date|server)$", nil},
	{"`Connection`, `Content-Length` and `Transfer-Encoding`, which belong to one connection",
		"^(request|response) (connection|content-length|transfer-encoding)$", nil},
	{"`X-Forwarded-For`, `X-Forwarded-Proto` and `X-Forwarded-Host` where only lbd sends them", "^request x-forwarded-(for|proto|host)$",
		func(key string, peer, _ result) bool { return peer[key] == "" }},
	{"the random value of `X-Request-Id`, which lbd also sends to the client", "^(request|response) x-request-id$",
		func(_ string, peer, own result) bool {
			return requestID.MatchString(peer["request x-request-id"]) && requestID.MatchString(own["request x-request-id"])
		}},
	{"the text and the headers, except `Location`, of errors and redirects that the proxy itself generates", "^response ",
		func(key string, peer, _ result) bool {
			return key != "response location" && peer["backend"] == "" && peer["status"] >= "300"
		}},
}

func isHarmless(key string, peer, own result) bool {
	for _, h := range harmless {
		if regexp.MustCompile(h.keys).MatchString(key) && (h.applies == nil || h.applies(key, peer, own)) {
			return true
		}
	}
	return false
}

// differences describes how lbd's result differs from the peer's; "" if they are equal.
func differences(r request, peer, own result) string {
	if strings.HasPrefix(peer["backend"], r.outcome) && strings.HasPrefix(own["backend"], r.outcome) {
		own = maps.Clone(own)
		own["backend"] = peer["backend"] // each proxy has its own order and hash within a pool
	}
	keys := []string{"backend", "status"}
	if peer["backend"] == own["backend"] && peer["status"] == own["status"] { // or else most other keys differ too
		keys = slices.Compact(slices.Sorted(slices.Values(slices.AppendSeq(slices.Collect(maps.Keys(peer)), maps.Keys(own)))))
	}
	var all []string
	for _, key := range keys {
		a, inPeer := peer[key]
		b, inOwn := own[key]
		if (a != b || inPeer != inOwn) && !isHarmless(key, peer, own) {
			all = append(all, fmt.Sprintf("%s %q, lbd %q", key, a, b))
		}
	}
	return strings.Join(all, "; ")
}

type verdict struct {
	equal, documented int
	failures          []string
}

// judge also checks the peer against the stated outcome, so that two broken proxies do not count as equal.
func judge(requests []request, peer, own []result) (v verdict) {
	for i, r := range requests {
		name := fmt.Sprintf("%s: %s %.80s", r.place, r.method, r.target)
		outcome := cmp.Or(peer[i]["backend"], peer[i]["status"])
		switch found := differences(r, peer[i], own[i]); {
		case !strings.HasPrefix(outcome, r.outcome) || peer[i]["same backend"] == "false":
			v.failures = append(v.failures, fmt.Sprintf("%s: the peer's outcome is %s, want %s %s", name, outcome, r.outcome, r.group))
		case found != r.documentedDifference:
			v.failures = append(v.failures, name+": "+cmp.Or(found, "the documented difference is gone"))
		case found != "":
			v.documented++
		default:
			v.equal++
		}
	}
	return v
}
