package engine

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"reflect"
	"runtime/debug"
	"slices"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// Each function named after a phase runs it for all filters. Two indices recur. i is a filter's index in chain.Filters.
// k is an index into the shorter list of filters that implement the phase, and says where to start. It is 0 at first.
// After a Blocking filter has run on a goroutine, the function is called again with the next filter's k.

// runPhase runs one filter's phase as step k, and reports whether the caller goes on to the next filter.
func (x *Exchange) runPhase(c *phaseCall, k int) bool {
	if f := &x.chain.Filters[c.index]; f.Blocking && (c.phase != phaseRequest || !x.callInline(c.index)) {
		x.callBlocking(f, *c, func(c *phaseCall) {
			if c.phase == phaseRequest && f.SelectsPool && x.followsNewPool(c.err) {
				c.err = nil
			}
			if x.afterPhase(c) {
				x.resumePhases(c, k+1)
			}
		})
		return false
	}
	x.call(c)
	return x.afterPhase(c)
}

// afterPhase acts on the results of a call, and reports whether the next filter runs.
func (x *Exchange) afterPhase(c *phaseCall) bool {
	switch {
	case c.phase == phaseRequest:
		return x.afterRequestPhase(c.index, c.answer, c.err)
	case c.phase == phaseRetry:
		if !c.agrees {
			x.Fail(c.failure)
		}
		return c.agrees
	case c.phase == phaseFail, c.phase == phaseLog:
		x.Failure = c.failure
		if c.answer != nil {
			x.turnaround = c.index
			x.Respond(c.answer)
		}
		return c.answer == nil
	case c.err != nil:
		if c.phase == phaseResponse { // the error replaces the response, and passes through the filters before this one
			x.turnaround = c.index
		}
		x.abortAttempt()
		x.Fail(x.chain.filterError(c.index, c.err))
		return false
	case c.backend != nil:
		x.pickedByFilter = true
		x.followPick(c.backend)
		return false
	case c.phase == phaseUpstream:
		return x.Upstream != nil // the attempt may have ended while the phase ran off the loop
	case c.phase == phaseResponse && x.Session.Response.Body != nil && !x.generated:
		(*filterView)(x).DiscardBody()
	}
	return true
}

// resumePhases runs the phase of call c for the remaining filters.
func (x *Exchange) resumePhases(c *phaseCall, k int) {
	switch c.phase {
	case phaseRequest:
		x.requestPhases(k)
	case phaseRequestBody:
		x.requestBodyPhases(k, c.piece, c.end, c.trailers)
	case phasePick:
		x.pickPhases(k)
	case phaseUpstream:
		x.upstreamPhases(k)
	case phaseRetry:
		x.retryPhases(k, c.failure)
	case phaseResponse:
		x.responsePhases(k)
	case phaseResponseBody:
		x.responseBodyPhases(k, c.piece, c.end)
	case phaseFail:
		x.failPhases(k)
	case phaseLog:
		x.logPhases(k)
	}
}

// requestPhases runs the Request phases, from the route's first filter to the last, and then calls dispatch.
func (x *Exchange) requestPhases(k int) {
	if x.chain.resolvesPath && k == 0 && !x.resolvePath() {
		return
	}
	for ; k < len(x.chain.request); k++ {
		i := x.chain.request[k]
		if x.chain.Filters[i].isPending() && !x.takeTurn(i) {
			return
		}
		f := &x.chain.Filters[i]
		x.currentFilter = i
		if f.MaxBody|f.ReadBody != 0 && x.awaitBody(f, k) {
			return
		}
		if f.Cache != nil && x.picksBefore(i) && len(x.Route.Splits) > 0 && x.chain.handler == nil {
			x.pickEarly(k)
			return
		}
		x.enteredFilters = i + 1
		if f.Stage != nil {
			x.step, x.turnaround = k, i
			if f.Stage.Request(x) {
				return
			}
			x.turnaround = len(x.chain.Filters)
			continue
		}
		if f.Subrequest != nil {
			if x.runSubrequestPhase(i, k) {
				return
			}
			continue
		}
		if f.Request == nil {
			continue
		}
		c := phaseCall{phase: phaseRequest, index: i}
		if !x.runPhase(&c, k) {
			return
		}
	}
	x.enteredFilters = len(x.chain.Filters)
	if x.body.state == bodyHeld {
		x.releaseBody()
		return
	}
	x.dispatch()
}

// afterRequestPhase handles the result of filter i's Request phase, and reports whether to continue with the next
// filter. If the filter responded or failed, the request goes no further. The response then travels back through the
// filters that come before filter i.
func (x *Exchange) afterRequestPhase(i int, res *l7.Response, err error) bool {
	if f := &x.chain.Filters[i]; f.Authorizes && (err != nil || res != nil) {
		stock.Of(&x.Session).RestrictBehindProxy() // a cache in front would give the refusal to the admitted clients too
	} else if f.AsksForCredentials() {
		stock.Of(&x.Session).IsRestricted = true
	}
	switch {
	case err != nil:
		x.turnaround = i
		x.Fail(x.chain.filterError(i, err))
	case res != nil:
		x.turnaround = i
		x.Respond(res)
	case x.chosen().delay > 0 && x.chain.Filters[i].Subrequest == nil:
		x.step, x.turnaround = slices.Index(x.chain.request, i), i
		x.BeginDelay()
	default:
		return true
	}
	return false
}

// pickPhases runs the Pick phases until a filter selects a backend. If no filter does, the pool's balancer selects the
// backend.
func (x *Exchange) pickPhases(k int) {
	for ; k < len(x.chain.pick); k++ {
		i := x.chain.pick[k]
		c := phaseCall{phase: phasePick, index: i}
		if !x.runPhase(&c, k) {
			return
		}
	}
	x.pickByBalancer()
}

// followPick connects to the backend that a filter has selected. It never substitutes another backend, because the
// selected one may be the only one that holds a tenant's data.
func (x *Exchange) followPick(b *l7.Backend) {
	if b.PoolName != "" {
		if member := x.presentMember(b); member != nil {
			x.connect(member)
		} else {
			x.pickAgain(fmt.Errorf("pool %q has no backend %s", b.PoolName, b.Address))
		}
		return
	}
	// Use the original pool even after a fallback, because the fallback pool may have different TLS settings.
	pool := cmp.Or(x.history.fellBackFrom, x.Pool())
	x.SetPool(pool)
	_, pool = x.backendsOf(pool)
	address, err := addressOf(b)
	switch member := pool.memberAt(address); {
	case err != nil:
		x.failPick(err)
	case member != nil && (b.ServerName == "" && !b.PublicOnly || member.Load.drained.Load()):
		x.connect(member)
	case x.HasLooped():
		x.Fail(&l7.Error{Status: 508, Reason: lb.ProxyLoop})
	default:
		x.connectUnlisted(pool, unlistedKey{pool.poolState, pool.settings, address, b.ServerName, b.PublicOnly})
	}
}

// presentMember returns the current version of a backend that a filter has selected, or nil if it has left its pool.
func (x *Exchange) presentMember(b *l7.Backend) *Backend {
	if _, p := x.knownPools().backendsNamed(b.PoolName); p != nil {
		return p.memberAt(b.Address)
	}
	return nil
}

// pickAgain handles a filter's choice of a backend that cannot be used. The backend may have been drained just after
// the filter saw it, so the Pick phases run once more before the request fails.
func (x *Exchange) pickAgain(why error) {
	x.setBackend(nil)
	if isPartOfKey := x.kind == KindFetch && x.PickedBackend() != nil; isPartOfKey || x.history.pickedAgain {
		x.failPick(why)
		return
	}
	x.history.pickedAgain = true
	x.UpdatePool()
	x.pickPhases(0)
}

// upstreamPhases runs the Upstream phases, which edit the backend's copy of the head, and then calls sendRequest.
func (x *Exchange) upstreamPhases(k int) {
	for ; k < len(x.chain.upstream); k++ {
		i := x.chain.upstream[k]
		c := phaseCall{phase: phaseUpstream, index: i, request: &x.UpstreamRequest}
		if !x.runPhase(&c, k) {
			return
		}
	}
	x.sendRequest()
}

// retryPhases runs the Retry phases. Each filter can prevent the retry, and then the client
// gets the error e.
func (x *Exchange) retryPhases(k int, e *l7.Error) {
	for ; k < len(x.chain.retry); k++ {
		i := x.chain.retry[k]
		c := phaseCall{phase: phaseRetry, index: i, failure: e}
		if !x.runPhase(&c, k) {
			return
		}
		e = c.failure
	}
	x.retry(e)
}

// responsePhases runs the Response phases, from the last filter to the first, and then calls sendResponseHead. It skips
// the filters at index x.turnaround and above.
func (x *Exchange) responsePhases(k int) {
	for ; k < len(x.chain.Response); k++ {
		i := x.chain.Response[k]
		if i >= x.turnaround {
			continue
		}
		f := &x.chain.Filters[i]
		x.currentFilter = i
		if i < x.chain.cacheAt {
			x.markRestricted()
		}
		if x.folder.encoded && f.Compression != nil && !x.generated {
			x.choose().skipResponseBody |= 1 << i
			continue
		}
		if f.Response == nil {
			x.step = k
			if f.Stage.Response(x) {
				return
			}
			continue
		}
		c := phaseCall{phase: phaseResponse, index: i, response: x.Session.Response}
		if !x.runPhase(&c, k) {
			return
		}
	}
	x.markRestricted()
	x.sendResponseHead()
}

// markRestricted makes a response behind a guard private, once. That happens after the proxy's own cache, which is behind
// the guard too, and before the other filters, so that they can override it.
func (x *Exchange) markRestricted() {
	if s := stock.Of(&x.Session); s.IsRestricted && !x.response.isTunnel() {
		s.IsRestricted = false
		httpmsg.MakePrivate(&x.Session.Response.Header)
	}
}

// requestBodyPhases passes a piece of the request's body through the filters, first to last, and then calls
// forwardRequestBody. end is set for the last piece.
func (x *Exchange) requestBodyPhases(k int, p []byte, end bool, trailers l7.Header) {
	for ; k < len(x.chain.requestBody); k++ {
		i := x.chain.requestBody[k]
		if i >= x.turnaround || x.chosen().skipRequestBody>>i&1 != 0 {
			continue
		}
		c := phaseCall{phase: phaseRequestBody, index: i, piece: p, end: end, trailers: trailers}
		if !x.runPhase(&c, k) {
			return
		}
		p = c.piece
	}
	x.forwardRequestBody(p, end, trailers)
}

// responseBodyPhases passes a piece of the response's body through the filters, last to first, and then calls
// forwardResponseBody. end is set for the last piece.
func (x *Exchange) responseBodyPhases(k int, p []byte, end bool) {
	for ; k < len(x.chain.responseBody); k++ {
		i := x.chain.responseBody[k]
		if i >= x.turnaround || x.chosen().skipResponseBody>>i&1 != 0 {
			continue
		}
		c := phaseCall{phase: phaseResponseBody, index: i, piece: p, end: end}
		if !x.runPhase(&c, k) {
			return
		}
		if z := x.chain.Filters[i].Compression; z != nil && z.NeedsFlush(&x.Session) {
			x.flushLater()
		}
		p = c.piece
	}
	x.forwardResponseBody(p, end)
}

// FiltersResponseBody reports whether a filter may change the response's body.
func (x *Exchange) FiltersResponseBody() bool {
	return x.runsAny(x.chain.responseBody, x.chosen().skipResponseBody)
}

// filtersRequestBody reports whether a filter may change the request's body.
func (x *Exchange) filtersRequestBody() bool {
	return x.runsAny(x.chain.requestBody, x.chosen().skipRequestBody)
}

// runsAny reports whether the request passes through any of the given filters. `except` is a bit mask of filters to
// ignore.
func (x *Exchange) runsAny(filters []int, except uint64) bool {
	for _, i := range filters {
		if i < x.turnaround && except>>i&1 == 0 {
			return true
		}
	}
	return false
}

// failPhases runs the Fail phases, from the last filter to the first, until one returns a response for x.Failure. If
// none does, the proxy responds itself.
func (x *Exchange) failPhases(k int) {
	for ; k < len(x.chain.fail); k++ {
		i := x.chain.fail[k]
		if i >= x.turnaround {
			continue
		}
		c := phaseCall{phase: phaseFail, index: i, failure: x.Failure}
		if !x.runPhase(&c, k) {
			return
		}
	}
	x.respondWithError()
}

// logPhases runs the Log phases of the filters that the request has reached, last to first, and then calls Release.
func (x *Exchange) logPhases(k int) {
	for ; k < len(x.chain.log); k++ {
		i := x.chain.log[k]
		if i >= x.enteredFilters {
			continue
		}
		f := &x.chain.Filters[i]
		c := phaseCall{phase: phaseLog, index: i, failure: x.Failure}
		if x.postponeLog(f, &c) {
			continue
		}
		if !x.runPhase(&c, k) {
			return
		}
	}
	x.Release()
}

// callInline asks the Blocking filter i whether it can handle this particular request without blocking. If so, its
// Request phase can run directly on the event loop.
func (x *Exchange) callInline(i int) bool {
	if x.chain.Filters[i].Inline == nil {
		return false
	}
	c := phaseCall{phase: phaseInline, index: i}
	x.call(&c)
	return c.agrees
}

// callRetryStatus reports whether filter i wants another attempt in place of res.
func (x *Exchange) callRetryStatus(i int, res *l7.Response) bool {
	c := phaseCall{phase: phaseRetryStatus, index: i, response: res}
	x.call(&c)
	return c.agrees
}

// recoverPanic must be deferred around every phase in stock.Extras. It logs a panic in f and stores the panic in err. It
// also sets err if the phase has selected an unknown pool.
func (x *Exchange) recoverPanic(f *Filter, phase string, err *error) {
	*err = x.Thread.phaseError(f, phase, recover(), *err)
	x.checkPool(f, err)
}

// phaseError returns the error of a phase, given the result of recover and the error that the phase has returned.
func (t *Thread) phaseError(f *Filter, phase string, recovered any, err error) error {
	switch {
	case recovered != nil:
		e := t.ReportPanic(f.Name, phase, recovered)
		e.Status = 500
		return e
	case err != nil:
		return UsableError(err)
	}
	return nil
}

// checkPool fails a phase that selected a nonexistent pool. It also restores the previous pool, because the rest of
// the engine relies on the pool being valid.
func (x *Exchange) checkPool(f *Filter, err *error) {
	if x.Session.Pool == nil && x.lastPool == nil || x.Pool() != nil {
		return
	}
	if *err == nil {
		name := cmp.Or(x.Session.Pool, new(l7.Pool)).Name
		*err = &l7.Error{Status: 503, Reason: lb.NoHealthyBackend, Err: unknownPoolError{f.Name, name}}
	}
	x.Session.Pool = nil
	if x.lastPool != nil {
		x.Session.Pool = &x.lastPool.Pool
	}
}

type unknownPoolError struct{ filter, pool string }

func (e unknownPoolError) Error() string {
	return fmt.Sprintf("filter %s selected the unknown pool %q", e.filter, e.pool)
}

// followsNewPool moves the request to the current configuration, if err is about a pool that the program has added since
// the request began. That is safe because the routes of such a program never change.
func (x *Exchange) followsNewPool(err error) bool {
	e, isUnknown := errors.AsType[unknownPoolError](err)
	current := x.Thread.Engine.View.Load()
	if !isUnknown || current.ByName[e.pool] == nil {
		return false
	}
	x.View, x.poolsFrom = current, current
	x.SetPool(current.ByName[e.pool])
	if m := x.PendingMirror; m != nil { // a pool's index is valid only in its own configuration
		x.PendingMirror = nil
		(*filterView)(x).Mirror(&m.pool.Pool)
	}
	return true
}

// UsableError replaces a filter's error if that error is, or wraps, a nil pointer. Calling the methods of such an error
// would panic in the event loop. For example, "return nil, check(s)" yields such an error if check returns a nil
// *l7.Error. It also replaces an error that wraps itself, for which errors.Is would never return.
func UsableError(err error) (usable error) {
	defer func() {
		if recover() != nil {
			usable = errNilPointer
		}
	}()
	if v := reflect.ValueOf(err); v.Kind() == reflect.Pointer && v.IsNil() {
		return errNilPointer
	}
	if wrapsDeeperThan(err, maxErrorDepth) {
		return errWrapsItself
	}
	// Walk the chain of wrapped errors, so that a nil pointer in it panics here, where the panic is recovered.
	_ = errors.Is(err, errNilPointer)
	return err
}

var (
	errNilPointer  = errors.New("its error is a nil pointer, which Go does not count as nil; declare the result as error")
	errWrapsItself = errors.New("its error wraps itself; to add context to Error.Err, wrap that field instead of the whole Error")
)

// maxErrorDepth is the number of nested errors above which UsableError assumes a cycle.
const maxErrorDepth = 1000

func wrapsDeeperThan(err error, depth int) bool {
	isTooDeep := func(inner error) bool { return depth == 0 || wrapsDeeperThan(inner, depth-1) }
	switch e := err.(type) {
	case interface{ Unwrap() error }:
		return isTooDeep(e.Unwrap())
	case interface{ Unwrap() []error }:
		return slices.ContainsFunc(e.Unwrap(), isTooDeep)
	}
	return false
}

// ReportPanic counts and logs a filter's panic, and returns the panic as an error without a status. Call ReportPanic,
// on any goroutine, from the deferred function that called recover.
func (t *Thread) ReportPanic(filter, phase string, value any) *l7.Error {
	t.Tally.FilterPanic(filter)
	t.Engine.Log.Error("filter panicked", "filter", filter, "phase", phase, "panic", fmt.Sprint(value), "stack", string(debug.Stack()))
	return &l7.Error{Reason: lb.FilterPanic, Err: fmt.Errorf("filter %s panicked in %s: %v", filter, phase, value)}
}

// filterError converts the error of filter i. An error that is not an *Error, or has no
// status, becomes a 500.
func (c *Chain) filterError(i int, err error) *l7.Error {
	var e *l7.Error
	if errors.As(err, &e) {
		if e.Status == 0 || e.Reason == "" {
			e = new(*e)
			e.Status, e.Reason = cmp.Or(e.Status, 500), cmp.Or(e.Reason, lb.FilterAnswer)
		}
		return e
	}
	if errors.Is(err, fs.ErrPermission) {
		err = fmt.Errorf("%w (a worker may only use the paths in daemon.Program's Read, Write and Exec)", err)
	}
	return &l7.Error{Status: 500, Reason: lb.FilterError, Err: fmt.Errorf("filter %s: %w", c.Filters[i].Name, err)}
}
