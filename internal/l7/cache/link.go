package cache

import (
	"github.com/cirque-lb/lb/internal/l7/freelist"
)

// A request and the fetch that it caused refer to each other, and both are recycled. Only link and
// unlink change these references, and each has the serial number of its object (engine/recycle.go).

// fetchRef refers to a fetch while that has this serial number.
type fetchRef struct {
	to     *fetch
	serial uint64
}

// readerRef refers to a request while its reader has this serial number.
type readerRef struct {
	to     *Reader
	serial uint64
}

// link makes r the request that caused the fetch. It leaves its earlier fetch.
func (f *fetch) link(r *Reader) {
	r.leaveFetch()
	f.client, r.fetch = readerRef{r, r.serial}, fetchRef{f, f.serial}
}

// unlink separates the fetch from its request, and returns that, or nil if it has none.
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

// awaitsOwnFetch reports whether the fetch of the request has no response yet. The progress of
// other fetches does not concern such a request.
func (r *Reader) awaitsOwnFetch() bool {
	f := r.ownFetch()
	return f != nil && !f.responded
}

// isCurrent reports whether an object was not recycled since a reference got its serial number.
func isCurrent(kept, serial uint64) bool {
	if kept != serial && freelist.Poison {
		panic("a link of the cache outlived its object")
	}
	return kept == serial
}

// waiting returns the request that caused the fetch, if it has no response yet.
func (f *fetch) waiting() *Reader {
	if r := f.requester(); r != nil && !r.Body.active && !r.Body.preloading {
		return r
	}
	return nil
}

// readsOwnFetch reports whether the fetch of the request stores the body that it reads.
func (r *Reader) readsOwnFetch() bool {
	f := r.ownFetch()
	return f != nil && f.version == r.Body.Object.Version()
}
