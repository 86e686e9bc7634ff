package l7

// A request and the fetch that it caused refer to each other, and both are recycled. Only link and
// unlink change these references, and each has the serial number of its object (recycle.go).

// fetchRef refers to a fetch while that has this serial number.
type fetchRef struct {
	to     *cacheFetch
	serial uint64
}

// readerRef refers to a request while its reader has this serial number.
type readerRef struct {
	to     *cacheReader
	serial uint64
}

// link makes r the request that caused the fetch. It leaves its earlier fetch.
func (f *cacheFetch) link(r *cacheReader) {
	r.leaveFetch()
	f.client, r.fetch = readerRef{r, r.serial}, fetchRef{f, f.serial}
}

// unlink separates the fetch from its request, and returns that; nil: it has none.
func (f *cacheFetch) unlink() *cacheReader {
	r := f.requester()
	f.client = readerRef{}
	if r != nil {
		r.fetch = fetchRef{}
	}
	return r
}

// leaveFetch separates the request from its fetch, which may continue without it.
func (r *cacheReader) leaveFetch() {
	if f := r.ownFetch(); f != nil {
		f.unlink()
		f.lostRequester(r.network())
	}
}

// requester returns the request that caused the fetch; nil: it has ended, or there was none.
func (f *cacheFetch) requester() *cacheReader {
	if r := f.client.to; r != nil && isCurrent(f.client.serial, r.serial) {
		return r
	}
	return nil
}

// ownFetch returns the fetch that the request caused; nil: it has ended, or there was none.
func (r *cacheReader) ownFetch() *cacheFetch {
	if f := r.fetch.to; f != nil && isCurrent(r.fetch.serial, f.serial) {
		return f
	}
	return nil
}

// awaitsOwnFetch reports whether the fetch of the request has no response yet. The progress of
// other fetches does not concern such a request.
func (r *cacheReader) awaitsOwnFetch() bool {
	f := r.ownFetch()
	return f != nil && !f.responded
}

// isCurrent reports whether an object was not recycled since a reference got its serial number.
func isCurrent(kept, serial uint64) bool {
	if kept != serial && poisonRecycled {
		panic("a link of the cache outlived its object")
	}
	return kept == serial
}

// waiting returns the request that caused the fetch, if it has no response yet.
func (f *cacheFetch) waiting() *cacheReader {
	if r := f.requester(); r != nil && !r.body.active && !r.body.preloading {
		return r
	}
	return nil
}

// readsOwnFetch reports whether the fetch of the request stores the body that it reads.
func (r *cacheReader) readsOwnFetch() bool {
	f := r.ownFetch()
	return f != nil && f.version == r.body.object.Version()
}
