// Package challenge tells a site's visitors from scrapers that use a new address for every few requests. Limits by address
// cannot stop those. But they seldom run scripts or keep cookies, so an overloaded pool asks browsers for a signed cookie, the
// pass, which a small page sets. A pass rejects nobody and grants nothing: it only selects a class in the pool's queue.
//
// The package does no I/O. The engine applies it in exchange_challenge.go.
package challenge

import (
	"path"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/l7"
)

// Settings are those of one filter.
type Settings struct {
	Always bool // challenge without an overload too
	Page   *Page
}

// MayInterrupt reports whether a request is a browser's navigation, which a reload repeats without loss.
func MayInterrupt(r *l7.Request) bool {
	if r.Method != "GET" || r.Length > 0 || r.Upgrade != "" || !prefersPage(r.Header.Get("accept")) {
		return false
	}
	// Over HTTPS, browsers say who asks. A frame may be unable to store a cookie, and a script cannot run the page.
	if destination := r.Header.Get("sec-fetch-dest"); destination != "" && destination != "document" {
		return false
	}
	if mode := r.Header.Get("sec-fetch-mode"); mode != "" && mode != "navigate" {
		return false
	}
	target, _, _ := strings.Cut(r.Target, "?")
	return !r.Header.Has("x-requested-with") && !r.Header.Has("authorization") && !isForMachines(target)
}

// prefersPage reports whether Accept begins as in a navigation (Fetch Standard, "document Accept header value"). It is not
// enough that it lists text/html, which feed readers do too, or that it begins so, as the default of Java's URLConnection does.
func prefersPage(accept string) bool {
	rest, isPage := strings.CutPrefix(accept, "text/html")
	rest = strings.TrimLeft(rest, ", ")
	return isPage && (rest == "" || strings.HasPrefix(rest, "application/xhtml+xml") || strings.HasPrefix(rest, "*/*")) &&
		!strings.Contains(rest, "rss") && !strings.Contains(rest, "atom")
}

// isForMachines reports whether a path has one of the names under which crawlers and feed readers look, whatever they accept.
func isForMachines(target string) bool {
	name := path.Base(target)
	extension := path.Ext(strings.TrimSuffix(name, ".gz"))
	switch {
	case target == "/robots.txt", strings.HasPrefix(target, "/.well-known/"), strings.HasPrefix(target, "/sitemap"):
		return true
	case extension == ".xml", extension == ".txt":
		return strings.Contains(target, "sitemap") || slices.Contains(feedNames, strings.TrimSuffix(name, ".xml")) || name == "index.xml"
	}
	return extension == ".rss" || extension == ".atom" || slices.Contains(feedNames, name)
}

var feedNames = []string{"feed", "rss", "atom"}
