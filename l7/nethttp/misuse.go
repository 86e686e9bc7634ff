package nethttp

import "log/slog"

// misuse is the error reported when a middleware does something that this adapter cannot support, such as calling
// next() twice.
type misuse struct{ problem, fix string }

func (m *misuse) Error() string { return "the middleware " + m.problem + ": " + m.fix }

func (m *misuse) log(attributes ...any) {
	slog.Error("a middleware "+m.problem, append(attributes, "fix", m.fix)...)
}

const wrapHandler = "wrap a handler with it, as in nethttp.Handler(middleware(h))"

var (
	errHoldsHead = &misuse{"holds the status back until it has seen the body",
		"use the filter compress or the route's timeout, or " + wrapHandler}
	errNextTwice      = &misuse{"called next twice", "use the route's retry, or " + wrapHandler}
	errLeftNext       = &misuse{"returned before next did", "use the route's timeout, or " + wrapHandler}
	errLostContext    = &misuse{"gave next a context that is not derived from the request's", "derive it from r.Context()"}
	errWroteEarly     = &misuse{"began a response and also called next", "return after the response, or " + wrapHandler}
	errAddsBody       = &misuse{"wrote a body to a response that cannot have one", wrapHandler}
	errStatus         = &misuse{"changed a status from or to 101, 204 or 304", wrapHandler}
	errMethod         = &misuse{"changed a method from or to HEAD or CONNECT", wrapHandler}
	errPicks          = &misuse{"set URL.Host, which selects no backend", "use a filter with a Pick phase"}
	errUploadOutlasts = &misuse{"wraps a body that the backend still reads after an empty response",
		"take it off this route; MaxBody of a filter also limits bodies"}
	errInterim = &misuse{"wrote a status below 200", wrapHandler}
	errHijack  = &misuse{"tried to hijack the connection", wrapHandler}
	errTooMuch = &misuse{"produced more than 8 MiB at once", wrapHandler}
	errTooSlow = &misuse{"did not continue within timeout.request",
		"raise that timeout; to stream a response of its own, " + wrapHandler}
	errReadsTooMuch = &misuse{"read more of the body than the proxy holds",
		"set MaxBody or a larger ReadBody in its filter, or " + wrapHandler}
	errReadsLate     = &misuse{"read the body after passing it to next", "read it before calling next"}
	errReadOtherBody = &misuse{"read a body that an earlier filter changes",
		"put it first, or chain both in one call of nethttp.Middleware"}
	errAddsUpload     = &misuse{"added a body to a request without one", wrapHandler}
	errRequestLength  = &misuse{"changed the length of the request's body", "set r.ContentLength to -1"}
	errResponseLength = &misuse{"changed the length of the response's body", "delete Content-Length in WriteHeader"}
	errUsedTwice      = &misuse{"appears twice among the filters of a request", "remove one, or call nethttp.Middleware for each"}
)
