package nethttp

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/net/http/httpguts"

	"github.com/cirque-lb/lb/l7"
)

// fromRequest converts and checks a head. The engine trusts the result as it trusts its own parsers.
func fromRequest(r *http.Request, defaultHost string) (*l7.Request, error) {
	if r.URL == nil {
		return nil, errors.New("its URL is nil")
	}
	header, err := fromHeader(r.Header)
	req := &l7.Request{
		Method: cmp.Or(r.Method, http.MethodGet), Host: cmp.Or(r.Host, r.URL.Host, defaultHost), Target: r.URL.RequestURI(), Header: header,
	}
	if req.Target != "*" && !strings.HasPrefix(req.Target, "/") { // as after http.StripPrefix("/api/", ...)
		req.Target = "/" + req.Target
	}
	switch {
	case err != nil:
		return nil, err
	case !httpguts.ValidHeaderFieldName(req.Method), req.Method == http.MethodConnect:
		return nil, fmt.Errorf("a pool does not accept the Method %q", req.Method)
	case !httpguts.ValidHostHeader(req.Host):
		return nil, fmt.Errorf("its Host %q is invalid", req.Host)
	case strings.ContainsFunc(req.Target, func(c rune) bool { return c <= ' ' || c == 0x7f }):
		return nil, errors.New("its URL contains a space or a control character")
	case hasBody(r) && r.ContentLength > 0:
		req.Length = r.ContentLength
	case hasBody(r):
		req.Length = -1
		if len(r.Trailer) > 0 {
			req.Header.Add("Trailer", strings.Join(slices.Sorted(maps.Keys(r.Trailer)), ","))
		}
	case r.ContentLength > 0:
		return nil, fmt.Errorf("ContentLength is %d, but there is no Body", r.ContentLength)
	case httpguts.HeaderValuesContainsToken(r.Header["Connection"], "upgrade"):
		req.Upgrade = r.Header.Get("Upgrade")
	}
	return req, nil
}

func hasBody(r *http.Request) bool { return r.Body != nil && r.Body != http.NoBody }

// fromHeader returns the end-to-end fields, sorted by name as net/http sends them.
func fromHeader(h http.Header) (l7.Header, error) {
	fields := make(l7.Header, 0, len(h))
	for name, values := range h {
		for _, value := range values {
			switch {
			case !httpguts.ValidHeaderFieldName(name) || !httpguts.ValidHeaderFieldValue(value):
				return nil, fmt.Errorf("its field %q has an invalid name or value", name)
			case belongsToProxy(name):
			case name == "User-Agent" && value == "": // this is how net/http is told to send none
			default:
				fields.Add(name, strings.Trim(value, " \t"))
			}
		}
	}
	slices.SortStableFunc(fields, func(a, b l7.Field) int { return strings.Compare(a.Name, b.Name) })
	return fields, nil
}

// belongsToProxy reports whether the proxy writes this field itself.
func belongsToProxy(name string) bool {
	switch http.CanonicalHeaderKey(name) {
	case "Connection", "Content-Length", "Host", "Keep-Alive", "Proxy-Connection", "Te", "Trailer", "Transfer-Encoding", "Upgrade":
		return true
	}
	return false
}

// toResponse returns a head as an http.Transport would have parsed it.
func toResponse(head *l7.Response, r *http.Request) *http.Response {
	res := &http.Response{
		StatusCode: head.Status, Status: strconv.Itoa(head.Status) + " " + http.StatusText(head.Status),
		Proto: head.Version.String(), ProtoMajor: int(head.Version / 10), ProtoMinor: int(head.Version % 10),
		Header: toHeader(head.Header), ContentLength: head.Length, Request: r,
	}
	if head.Upgrade != "" {
		res.Header["Connection"], res.Header["Upgrade"] = []string{"Upgrade"}, []string{head.Upgrade}
	}
	switch {
	case head.Status == http.StatusSwitchingProtocols, head.Status == http.StatusNoContent, head.Status == http.StatusNotModified:
		res.ContentLength = 0
	case head.Length >= 0:
		res.Header["Content-Length"] = []string{strconv.FormatInt(head.Length, 10)}
	}
	if announced, ok := res.Header["Trailer"]; ok {
		delete(res.Header, "Trailer")
		res.Trailer = http.Header{}
		for name := range strings.FieldsSeq(strings.ReplaceAll(strings.Join(announced, " "), ",", " ")) {
			res.Trailer[http.CanonicalHeaderKey(name)] = nil
		}
	}
	return res
}

func toHeader(fields l7.Header) http.Header {
	h := make(http.Header, len(fields))
	for _, f := range fields {
		h.Add(f.Name, f.Value)
	}
	return h
}
