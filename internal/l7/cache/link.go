package cache

import (
	"github.com/cirque-lb/lb/internal/l7/freelist"
)

// A request and the fetch that it caused refer to each other, and both are recycled. Only link and unlink change these
// references. Each reference records the serial number of its target, to detect reuse (engine/recycle.go).

// fetchRef is a reference to a fetch. It is valid while the fetch still has this serial number.
type fetchRef struct {
	to     *fetch
	serial uint64
}

// readerRef is a reference to a request. It is valid while the Reader still has this serial number.
type readerRef struct {
	to     *Reader
	serial uint64
}

// link records r as the request that caused the fetch, and detaches r from any earlier fetch.
func (f *fetch) link(r *Reader) {
	r.leaveFetch()
	f.client, r.fetch = readerRef{r, r.serial}, fetchRef{f, f.serial}
}

// unlink detaches the fetch from its request. It returns the request, or nil if there was none.
func (f *fetch) unlink() *Reader {
	r := f.requester()
	f.client = readerRef{}
	if r != nil {
		r.fetch = fetchRef{}
	}
	return r
}

// leaveFetch separates the request from its fetch, which may continue without it.
func (r *Reader) leaveFetch() {
	if f := r.ownFetch(); f != nil {
		f.unlink()
		f.lostRequester(r.network())
	}
}

// requester returns the request that caused the fetch, or nil if it has ended, or there was none.
func (f *fetch) requester() *Reader {
	if r := f.client.to; r != nil && isCurrent(f.client.serial, r.serial) {
		return r
	}
	return nil
}

// ownFetch returns the fetch that the request caused, or nil if it has ended, or there was none.
func (r *Reader) ownFetch() *fetch {
	if f := r.fetch.to; f != nil && isCurrent(r.fetch.serial, f.serial) {
		return f
	}
	return nil
}

// awaitsOwnFetch reports whether the fetch that this request caused is still waiting for its response. Such a request
// ignores the progress of other fetches.
func (r *Reader) awaitsOwnFetch() bool {
	f := r.ownFetch()
	return f != nil && !f.responded
}

// isCurrent reports whether a reference is still valid: its target has not been recycled since the reference saved the
// serial number.
func isCurrent(kept, serial uint64) bool {
	if kept != serial && freelist.Poison {
		panic("a link of the cache outlived its object")
	}
	return kept == serial
}

// waiting returns the request that caused the fetch, if that request has no response yet.
func (f *fetch) waiting() *Reader {
	if r := f.requester(); r != nil && !r.Body.active && !r.Body.preloading {
		return r
	}
	return nil
}

// readsOwnFetch reports whether the body that the request reads is being stored by the request's own fetch.
func (r *Reader) readsOwnFetch() bool {
	f := r.ownFetch()
	return f != nil && f.version == r.Body.Object.Version()
}
