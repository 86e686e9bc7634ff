package main

import (
	"io"
	"net/http"
	"testing"
	"time"
)

func TestTheOracleRejectsEachKindOfWrongResponse(t *testing.T) {
	restamp := func(s stamp) func(*exchange) {
		return func(x *exchange) { x.response.Header.Set("X-Stamp", s.String()) }
	}
	for _, test := range []struct {
		want  violationKind
		spoil func(*exchange)
	}{
		{"", func(*exchange) {}},
		{"", func(x *exchange) { x.faults.begin(); x.body, x.err = x.body[:9], io.ErrUnexpectedEOF }},
		{wrongResource, restamp(stamp{resource: 1, version: 2, user: 1})},
		{wrongUser, restamp(stamp{version: 2, user: 2})},
		{wrongVariant, restamp(stamp{version: 2, user: 1, variant: 1})},
		{wrongVersion, restamp(stamp{version: 1, user: 1})},
		{wrongCookie, func(x *exchange) { x.response.Header.Set("Set-Cookie", "sid=2.1") }},
		{wrongBytes, func(x *exchange) { x.faults.begin(); x.body[99]++ }},
		{wrongBytes, func(x *exchange) { x.faults.begin(); x.body = x.body[:9] }},
		{wrongEncoding, func(x *exchange) {
			x.header.Set("Accept-Encoding", "gzip")
			x.response.Header.Set("Content-Encoding", "gzip")
		}},
		{wrongRange, func(x *exchange) { x.header.Set("Range", "bytes=0-1") }},
		{wrongCondition, func(x *exchange) { x.response.StatusCode = http.StatusNotModified }},
		{wrongStatus, func(x *exchange) { x.response.StatusCode = http.StatusNotFound }},
		{stall, func(x *exchange) { x.faults.begin(); x.err = errStalled }},
		{cut, func(x *exchange) { x.body, x.err = x.body[:9], io.ErrUnexpectedEOF }},
		{failure, func(x *exchange) { x.response.StatusCode = http.StatusBadGateway }},
	} {
		r, s := &resource{traits: traits{policy: private, validator: none, size: 100}}, stamp{version: 2, user: 1}
		x := &exchange{
			request: request{resource: r, method: http.MethodGet, user: 1, header: http.Header{"Cookie": {"sid=1.1"}}},
			began:   time.Now(), oldest: 2, body: append([]byte(nil), s.bytesAt(0, r.length(2))...),
			response: &http.Response{StatusCode: http.StatusOK, Header: http.Header{"X-Stamp": {s.String()}, "Set-Cookie": {"sid=1.1"}}},
		}
		r.version.Store(2)
		test.spoil(x)
		var got violation
		if v := (&client{run: new(run)}).judge(x); v != nil {
			got = *v
		}
		if got.kind != test.want {
			t.Errorf("the verdict is %q (%s), want %q", got.kind, got.text, test.want)
		}
	}
}
