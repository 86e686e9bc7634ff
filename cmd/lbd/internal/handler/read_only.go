package handler

import (
	"context"
	"strings"

	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/admin"
)

// public implements the admin API for read-only addresses. It hides the values of headers
// and query parameters in route conditions, which can be secrets between a CDN and lbd.
type public struct{ adminHandler }

func (p public) Status(ctx context.Context) (admin.Status, error) {
	s, c := p.status(ctx)
	hideValues(c, len(s.Routes), func(i int, match string) { s.Routes[i].Match = match })
	return s, nil
}

func (p public) Explain(_ context.Context, q admin.ExplainRequest) (admin.Explanation, error) {
	s := p.parts.Node.Snapshot()
	e, err := explainQuestion(s, p.parts.Node, q)
	hideValues(s.Config, len(e.Routes), func(i int, match string) { e.Routes[i].Match = match })
	return e, err
}

// hideValues replaces the condition texts of the first n routes by texts without the values
// of headers, query parameters and cookies.
func hideValues(c *config.Config, n int, replace func(route int, match string)) {
	for i, r := range c.Routes[:n] {
		replace(i, config.PublicMatchText(r.Match))
	}
}

// withoutQuery removes the query of a path, because the path of a health check can have a
// token there.
func withoutQuery(path string) string {
	if before, _, has := strings.Cut(path, "?"); has {
		return before + "?..."
	}
	return path
}
