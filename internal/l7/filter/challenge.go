package filter

import (
	"unicode/utf8"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/challenge"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// Keep a site usable while scrapers overload its pool. A browser without lbd's cookie then gets a small page that sets it and
// reloads, and the cookie orders the pool's queue. The pool needs `connections.adaptive` or a fixed limit. Experimental.
type challengeSettings struct {
	// Also send the page without an overload. The filter then needs `unless`, which exempts search engines and may be empty.
	Always bool `yaml:"always"`
	// HTML file in UTF-8 that replaces the page's text. `{link}` in it stands for the URL by which visitors without scripts
	// continue; if it is missing, lbd adds such a link. lbd always adds the script.
	Page config.File `yaml:"page"`
}

// maxChallengePage bounds the page in bytes, because each request of a flood gets it.
const maxChallengePage = 64 << 10

// challengeVisitors only passes its settings to the engine, which alone can see an overload and order a queue:
//
//	challenge: {}
func challengeVisitors(n config.Node) (l7.Filter, error) {
	var c challengeSettings
	if err := n.Decode(&c); err != nil {
		return l7.Filter{}, err
	}
	switch page := c.Page.Content; {
	case len(page) > maxChallengePage:
		return l7.Filter{}, n.Key("page").Errorf("%s has %d bytes; this page has at most %d", c.Page.Name, len(page), maxChallengePage)
	case !utf8.Valid(page):
		return l7.Filter{}, n.Key("page").Errorf("%s is not in UTF-8; save it with that encoding", c.Page.Name)
	}
	settings := &challenge.Settings{Always: c.Always, Page: challenge.NewPage(string(c.Page.Content))}
	return stock.Stateless(stock.Extend(l7.Filter{Name: "challenge", AddsNoRights: true}, stock.Extras{Challenge: settings})), nil
}
