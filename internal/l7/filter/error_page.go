package filter

import (
	"bytes"
	"path"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// Send your own error page instead of the proxy's error text.
type errorPageSettings struct {
	// File with the page. Its name must end in .html, .json, .txt or .xml. Changes to the file take effect at once.
	File config.File `yaml:"file" need:"true"`
	// Response statuses for which the page is sent.
	Status config.Statuses `yaml:"status" default:"500-599"`
	// Also replace backend responses that have one of these statuses, except for gRPC responses.
	Backends bool `yaml:"backends"`
}

// maxErrorPage bounds the size of an error page in bytes. Each page stays in the memory of
// every worker.
const maxErrorPage = 1 << 20

// pageTypes maps file name extensions to the media types of error pages.
var pageTypes = map[string]string{
	".html": "text/html; charset=utf-8",
	".json": "application/json",
	".txt":  "text/plain; charset=utf-8",
	".xml":  "application/xml",
}

// errorPage replaces the text of responses that the proxy generates:
//
//	error_page: { file: /etc/lbd/sorry.html, status: 502-504 }
//
// The page is used for the proxy's errors, including those from filters listed after this one. It is also used when a
// route has `respond` without a body. A backend's response is replaced only if `backends` is set.
//
// The status and fields such as Retry-After stay as they are. Clients that do not accept the page's media type get the
// proxy's text, and gRPC clients get their gRPC status.
func errorPage(n config.Node) (l7.Filter, error) {
	var c errorPageSettings
	if err := n.Decode(&c); err != nil {
		return l7.Filter{}, err
	}
	mediaType := pageTypes[strings.ToLower(path.Ext(c.File.Name))]
	if strings.HasSuffix(c.File.Name, ".http") || bytes.HasPrefix(c.File.Content, []byte("HTTP/1.")) {
		return l7.Filter{}, n.Key("file").Errorf("%s is an HAProxy errorfile, but a page must be only the body; "+
			"remove its lines up to the first empty one, and end its name in .html", c.File.Name)
	}
	if mediaType == "" {
		return l7.Filter{}, n.Key("file").Errorf("the name of an error page must end in .html, .json, .txt or .xml")
	}
	for _, r := range c.Status {
		if r.From < 400 {
			return l7.Filter{}, n.Key("status").Errorf("%d is not an error status", r.From)
		}
	}
	if len(c.File.Content) > maxErrorPage {
		return l7.Filter{}, n.Key("file").Errorf("%s has %d bytes; an error page has at most %d",
			c.File.Name, len(c.File.Content), maxErrorPage)
	}
	return stock.Stateless(l7.Filter{Name: "error_page", Response: func(s *l7.Session, r *l7.Response) error {
		if !c.Status.Contains(r.Status) || httpfield.ContinuesAuthentication(r.Status, r.Header) {
			return nil
		}
		ofBackend := c.Backends && s.FromBackend() && !strings.HasPrefix(s.Request.Header.Get("content-type"), "application/grpc")
		if !ofBackend && (!stock.Of(s).HasDefaultBody() || r.Header.Has("content-encoding")) {
			return nil
		}
		addVary(&r.Header, "Accept")
		if !accepts(s.Request.Header, mediaType) {
			return nil
		}
		if s.FromBackend() { // a folder sends even its errors as a backend would
			r = stock.Of(s).DiscardBody()
		}
		r.Body = c.File.Content
		r.Header.Set("Content-Type", mediaType)
		return nil
	}}), nil
}

// accepts reports whether a client expects a media type: its Accept field (RFC 9110, section 12.5.1) lists that type,
// or lists no specific type. A wildcard next to specific types is not enough. For example, scripts in browsers send
// "application/json, */*", but cannot read an HTML page.
func accepts(h l7.Header, mediaType string) bool {
	mediaType, _, _ = strings.Cut(mediaType, ";")
	family, _, _ := strings.Cut(mediaType, "/")
	specific := false
	for _, f := range h {
		if !strings.EqualFold(f.Name, "accept") {
			continue
		}
		if slices.ContainsFunc([]string{mediaType, family + "/*"}, func(t string) bool { return hasToken(f.Value, t) }) {
			return true
		}
		for item := range strings.SplitSeq(f.Value, ",") {
			name, _, _ := strings.Cut(item, ";")
			specific = specific || strings.TrimSpace(name) != "" && strings.TrimSpace(name) != "*/*"
		}
	}
	return !specific
}
