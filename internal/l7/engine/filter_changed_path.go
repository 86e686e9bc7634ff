package engine

import (
	"errors"
	"strings"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/urlpath"
	"github.com/cirque-lb/lb/l7"
)

// checkPath runs after a filter phase, and sets *err if the phase has changed r's path to an unsafe one. That can
// happen because filters build paths from client input. For example, replacing the prefix "/b" with "/public/" turns
// "/b../x" into "/public/../x".
//
// One check after the last filter would not be enough. By then the path could have been normalised to "/x", which looks
// harmless.
func checkPath(r *l7.Request, targetBefore string, err *error) {
	if r.Target == targetBefore || *err != nil {
		return
	}
	before, _, _ := strings.Cut(targetBefore, "?")
	switch path := urlpath.Raw(r.Target); {
	case path == before || urlpath.IsResolved(path):
	case !httpmsg.ValidRequestLine(r):
		*err = errorOfFilter(httpmsg.ErrRequestLine)
	default:
		*err = &l7.Error{Status: 400, Source: l7.FromClient, Reason: lb.BadRequest, Err: errChangedPath}
	}
}

// checkRequestPath calls checkPath on Session.Request, which the filter may have replaced. After an error it restores
// the previous target. Otherwise, if another filter caused a retry, that retry would use the unsafe path.
func (x *Exchange) checkRequestPath(targetBefore string, err *error) {
	checkPath(x.Session.Request, targetBefore, err)
	if *err != nil {
		x.Session.Request.Target = targetBefore
	}
}

var errChangedPath = errors.New("a filter set a path that has a dot segment or a fragment, or does not begin with exactly one slash")
