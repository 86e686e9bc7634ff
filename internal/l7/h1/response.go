package h1

// ResponseFields is the limit on the number of field lines in a response. Limits.Fields can raise this limit, but
// cannot lower it, because that setting is meant to restrict clients.
const ResponseFields = 1000

// Parse parses the head of a response to a request with this method, like Request.Parse.
// Interim responses (1xx) are heads without a body. Call Parse again for the next head,
// except after 101.
func (r *Response) Parse(buf []byte, method string, l *Limits) (n int, err error) {
	s := &r.state.section
	if s.finished {
		r.Reset()
	}
	if s.base != nil {
		r.rebase(buf)
	}
	limit := l.head()
	if len(buf) > limit {
		buf = buf[:limit]
	}
	n, e := r.parse(buf, method, l)
	switch {
	case n > 0:
		s.finished = true
		return n, nil
	case e == nil && len(buf) == limit:
		e = errHeadTooLarge
	case e == nil && len(buf) > 0:
		s.base, s.baseLen = &buf[0], len(buf)
		return 0, nil
	}
	if e == nil {
		return 0, nil
	}
	s.finished = true
	return 0, e
}

// Reset clears the response. It keeps the capacity of Fields.
func (r *Response) Reset() {
	*r = Response{Fields: r.Fields[:0], state: r.state.reset()}
}

// Interim reports whether another head follows, which is the case after any 1xx but 101.
func (r *Response) Interim() bool { return r.Status < 200 && r.Status != 101 }

func (r *Response) rebase(buf []byte) {
	to := r.state.rebaser(buf)
	if to == nil {
		return
	}
	r.Reason, r.state.upgradeValue = to(r.Reason), to(r.state.upgradeValue)
	rebaseAll(r.Fields, r.state.nominated, to)
}

func (r *Response) parse(buf []byte, method string, l *Limits) (n int, err *Error) {
	s := &r.state
	if !s.firstLineDone {
		if ev, err := r.statusLine(buf); ev != fieldLine {
			return 0, err
		}
		s.firstLineDone = true
	}
	var f Field
	for {
		ev, err := s.nextLenient(buf, &f)
		switch ev {
		case needMore:
			return 0, nil
		case refused:
			return 0, err
		case endOfSection:
			if err := r.finish(method); err != nil {
				return 0, err
			}
			return s.line, nil
		}
		if s.lines > max(l.fields(), ResponseFields) {
			return 0, errManyFields
		}
		keep, err := r.field(&f)
		if err != nil {
			return 0, err
		}
		if keep {
			r.Fields = append(r.Fields, f)
		}
	}
}

func (r *Response) field(f *Field) (keep bool, err *Error) {
	s := &r.state
	switch len(f.Name) {
	case 10:
		if fold(f.Name, "connection") {
			if s.connection(f.Value) != nil {
				// The Connection field lists more than maxNominations fields for removal, so some of them are not
				// removed. Accept the response, but do not reuse the connection.
				s.ambiguous = true
			}
			return false, nil
		}
		if fold(f.Name, "keep-alive") {
			r.keepAlive(f.Value)
			return false, nil
		}
	case 14:
		if fold(f.Name, "content-length") {
			r.contentLengths(f.Value)
			return false, nil
		}
	case 17:
		if fold(f.Name, "transfer-encoding") {
			r.transferEncoding(f.Value)
			return false, nil
		}
	case 18:
		if fold(f.Name, "proxy-authenticate") {
			return false, nil
		}
	}
	return s.field(f)
}

// contentLengths parses a Content-Length field. It accepts a repeated number, such as "5, 5" (RFC 9110 section 8.6). An
// error is only recorded in badLength for now, because the length may not be needed to find the end of the body.
func (r *Response) contentLengths(list string) {
	s := &r.state
	for more := true; more; {
		var v string
		v, list, more = nextElement(list)
		for len(v) > 1 && v[0] == '0' {
			v = v[1:]
		}
		before, repeated := s.contentLength, s.hasLength
		switch err := s.length(v); {
		case err != nil:
			s.badLength = err
		case repeated && before != s.contentLength:
			s.badLength = errTwoLengths
		}
	}
}

// keepAlive parses a Keep-Alive field such as "timeout=5, max=100".
func (r *Response) keepAlive(list string) {
	for more := true; more; {
		var parameter string
		parameter, list, more = nextElement(list)
		switch {
		case hasPrefixFold(parameter, "timeout="):
			r.parseAnnounced(&r.IdleTimeout, parameter[len("timeout="):])
		case hasPrefixFold(parameter, "max="):
			r.parseAnnounced(&r.MaxRequests, parameter[len("max="):])
		}
	}
}

// parseAnnounced parses the number at the beginning of v, and caps it at a million.
func (r *Response) parseAnnounced(to *int, v string) {
	n, digits := 0, 0
	for digits < len(v) && isDigit(v[digits]) {
		n = min(n*10+int(v[digits]-'0'), 1_000_000)
		digits++
	}
	if digits > 0 {
		*to = n
		r.state.close = r.state.close || n == 0
	}
}

// transferEncoding records the codings. Backends that copy the fields of another response
// may send "chunked" twice although they encode once. "identity" does not count as a coding
// (RFC 2616 section 3.6).
func (r *Response) transferEncoding(list string) {
	s := &r.state
	for more := true; more; {
		var coding string
		coding, list, more = nextElement(list)
		switch {
		case coding == "":
		case fold(coding, "identity"), s.chunkedLast && fold(coding, "chunked"):
			s.ambiguous = true
		default:
			s.transferEncoding(coding)
		}
	}
}

// finish decides how the body ends (section 6.3) and whether the connection can be reused.
func (r *Response) finish(method string) *Error {
	s := &r.state
	r.Close = s.close || r.Minor == 0 && !s.keepAlive || s.ambiguous || s.lineSkipped || s.badLength != nil
	r.Fields = s.dropNominated(r.Fields)
	if s.nominatesUpgrade || r.Status == 426 { // a 426 contains Upgrade (RFC 9110 section 15.5.22)
		r.Upgrade = s.upgradeValue
	}
	r.Length = -1
	if s.hasLength && s.badLength == nil {
		r.Length = s.contentLength
	}
	switch {
	case r.Status < 200: // no body follows, whatever the fields contain
		r.Length = -1
		return nil
	case r.Status == 204: // the status has no body; if the backend sends one anyway, it must not be read as the next response
		r.Close = r.Close || s.codings > 0 || r.Length > 0
		r.Length = -1
		return nil
	case r.Status == 304 || method == "HEAD":
		if s.codings > 0 {
			r.Close, r.Length = r.Close || s.hasLength, -1
		}
		return nil
	}
	return r.finishBody()
}

func (r *Response) finishBody() *Error {
	s := &r.state
	switch {
	case s.codings > 0:
		// If both fields are present, Transfer-Encoding delimits the body. But another proxy on the way may have used
		// Content-Length, so the connection is not reused (sections 6.1 and 6.3).
		r.Close = r.Close || s.hasLength || r.Minor == 0
		r.Framing, r.Length = Chunked, -1
		return s.codingError()
	case s.badLength != nil:
		return s.badLength
	case s.hasLength:
		r.Framing = Length
	default:
		r.Framing, r.Close = UntilClose, true
	}
	return nil
}
