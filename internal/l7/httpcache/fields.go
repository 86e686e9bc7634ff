package httpcache

import (
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/structured"
)

// AppendStored appends the response fields that a cache stores (RFC 9111 section 3.1). It leaves out:
//   - hop-by-hop fields, including those that Connection lists;
//   - Set-Cookie, and fields named in no-cache="..." or private="...";
//   - Content-Length and Age, which are computed for each response.
//
// If Date is missing, it adds one with the time of receipt (RFC 9110 section 6.6.1). The values are not copied.
func AppendStored(dst, fields []h1.Field, received time.Time) []h1.Field {
	h := readHead(fields)
	for i := range fields {
		if name := fields[i].Name; isEndToEnd(fields, name) && !h.isUnshared(fields, name) {
			dst = append(dst, fields[i])
		}
	}
	if h.date == "" {
		dst = append(dst, h1.Field{Name: "Date", Value: received.UTC().Format(dateLayout)})
	}
	return dst
}

// AppendUnshared appends Set-Cookie, and any fields named in a no-cache="..." or private="..." directive. These fields
// are not stored: only the client whose request caused the fetch gets them.
func AppendUnshared(dst, fields []h1.Field) []h1.Field {
	h := readHead(fields)
	for i := range fields {
		if name := fields[i].Name; h.isUnshared(fields, name) && isEndToEnd(fields, name) {
			dst = append(dst, fields[i])
		}
	}
	return dst
}

func (h *head) isUnshared(fields []h1.Field, name string) bool {
	return equalFold(name, "set-cookie") || h.forbids(fields, name)
}

// isEndToEnd reports whether the named response field is passed on unchanged. That excludes hop-by-hop fields, fields
// listed in Connection, Content-Length and Age.
func isEndToEnd(fields []h1.Field, name string) bool {
	isComputed := equalFold(name, "content-length") || equalFold(name, "age")
	return !isComputed && !isHopByHop(name) && !isListed(fields, "connection", name)
}

// isHopByHop reports whether a field concerns one connection or one proxy.
func isHopByHop(name string) bool {
	var lower [32]byte
	if len(name) > len(lower) || !beginsWithOneOf(name, "ckptu") {
		return false
	}
	switch string(appendLower(lower[:0], name)) {
	case "connection", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade",
		"proxy-connection", "proxy-authenticate", "proxy-authentication-info", "proxy-authorization":
		return true
	}
	return false
}

// isListed reports whether a comma-separated header field, such as Connection, has the given name among its members.
func isListed(fields []h1.Field, field, name string) bool {
	for i := range fields {
		if equalFold(fields[i].Name, field) && hasMember(fields[i].Value, name) {
			return true
		}
	}
	return false
}

// forbids reports whether no-cache="..." or private="..." lists a field.
func (h *head) forbids(fields []h1.Field, name string) bool {
	if !h.fields {
		return false
	}
	if h.targeted {
		found := false
		structured.ParseDictionary(joined(fields, "cdn-cache-control"), func(key string, v structured.Value) {
			restricts := key == "no-cache" || key == "private"
			found = found || restricts && hasMember(v.Text, name)
		})
		return found
	}
	for i := range fields {
		if !equalFold(fields[i].Name, "cache-control") {
			continue
		}
		for member := range members(fields[i].Value) {
			d := parseDirective(member)
			if (equalFold(d.name, "no-cache") || equalFold(d.name, "private")) && hasMember(d.value, name) {
				return true
			}
		}
	}
	return false
}

// Updates reports whether a 304 confirms the stored response (RFC 9111 section 4.3.4). If not, the 304 is about another
// version, and the caller must fetch again without conditions. W/"1" and "1" count as equal here, because proxies that
// compress turn strong tags into weak ones.
func Updates(stored, notModified []h1.Field) bool {
	now, ok := lookup(notModified, "etag")
	if !ok {
		return true
	}
	before, ok := lookup(stored, "etag")
	return !ok || opaqueTag(before) == opaqueTag(now)
}

// AppendUpdated merges the fields of a 304 into the stored fields, and appends the result to dst (RFC 9111 section
// 3.2). Pass that result to Policy.Store and AppendStored.
//
// The 304's fields take precedence, with these exceptions:
//   - Content-Length, Content-Encoding and Content-Range stay, because they describe the stored body.
//   - A stored weak ETag stays. The 304 may carry a strong one, but the stored body may not have exactly those bytes.
func AppendUpdated(dst, stored, notModified []h1.Field) []h1.Field {
	etag, _ := lookup(stored, "etag")
	weak := strings.HasPrefix(etag, "W/")
	stays := func(name string) bool { return describesBody(name) || weak && equalFold(name, "etag") }
	for i := range stored {
		name := stored[i].Name
		if _, replaced := lookup(notModified, name); replaced && !stays(name) || equalFold(name, "date") {
			continue
		}
		dst = append(dst, stored[i])
	}
	for i := range notModified {
		if !stays(notModified[i].Name) {
			dst = append(dst, notModified[i])
		}
	}
	return dst
}

func describesBody(name string) bool {
	return equalFold(name, "content-length") || equalFold(name, "content-encoding") || equalFold(name, "content-range")
}

// AppendFetch appends the fields of the backend request for q. stored holds the fields of the response to revalidate,
// or is nil. The client's conditions, Range and Cache-Control are not forwarded, because the cache evaluates them
// itself.
//
// Fields such as X-Original-URL are dropped too. They make some backends respond for another URL, host or method, but
// are not part of the cache key. So one client could use them to choose the response that everyone gets.
func AppendFetch(dst []h1.Field, q *Request, stored []h1.Field) []h1.Field {
	for i := range q.Fields {
		if !staysHere(q.Fields[i].Name, q.Reload) {
			dst = append(dst, q.Fields[i])
		}
	}
	if etag, ok := lookup(stored, "etag"); ok && etag != "" {
		dst = append(dst, h1.Field{Name: "If-None-Match", Value: etag})
	}
	if modified, ok := lookup(stored, "last-modified"); ok && modified != "" {
		dst = append(dst, h1.Field{Name: "If-Modified-Since", Value: modified})
	}
	return dst
}

func staysHere(name string, reload bool) bool {
	var lower [32]byte
	if len(name) > len(lower) || !beginsWithOneOf(name, "ciprx") {
		return false
	}
	for i := range len(name) {
		lower[i] = httpfield.NameByte(name[i])
	}
	switch string(lower[:len(name)]) {
	case "if-none-match", "if-modified-since", "if-range", "range",
		"x-original-url", "x-rewrite-url",
		"x-host", "x-original-host", "x-http-host-override",
		"x-http-method", "x-http-method-override", "x-method-override":
		return true
	case "cache-control", "pragma":
		return !reload
	}
	return false
}
