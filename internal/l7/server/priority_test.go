package server

import (
	"testing"

	"github.com/cirque-lb/lb/internal/l7/h2"
	"github.com/cirque-lb/lb/l7"
)

func TestOnlyDownloadsLoseTheirUrgency(t *testing.T) {
	attachment := l7.Field{Name: "Content-Disposition", Value: "Attachment; filename=a"}
	page, archive := l7.Field{
		Name: "Content-Type", Value: "text/html; charset=utf-8",
	}, l7.Field{Name: "content-type", Value: "application/zip"}
	for name, c := range map[string]struct {
		request string
		length  int64
		header  l7.Header
		urgency int8
	}{
		"an attachment":               {"u=0, i", 1 << 20, l7.Header{page, attachment}, 7},
		"an export of unknown length": {"u=1", -1, l7.Header{attachment}, 7},
		"a link to a file":            {"u=0, i", 1 << 20, l7.Header{archive}, 7},
		"a page":                      {"u=0, i", -1, l7.Header{page}, 0},
		"a style sheet":               {"u=0", 1 << 20, nil, 0},
		"the default priority":        {"u=3, i", -1, l7.Header{attachment}, 3},
		"a picture":                   {"u=1, i", 1 << 20, nil, 1},
		"a short attachment":          {"u=1", 1000, l7.Header{attachment}, 1},
		"a backend that decides":      {"u=0, i", -1, l7.Header{{Name: "Priority", Value: "u=2"}, attachment}, 2},
	} {
		requested, _ := h2.ParsePriority(c.request)
		p := responsePriority(requested, &l7.Response{Status: 200, Length: c.length, Header: c.header})
		if got := p.Updated(requested).Urgency(); got != c.urgency {
			t.Errorf("%s has the urgency %d, want %d", name, got, c.urgency)
		}
	}
}
