// Package httpmsg has the rules for messages that must not differ between HTTP/1, 2 and 3: the responses that the
// proxy generates, the status of each error, and the fields that it adds for a backend. The engine, the servers and
// the cache share them. It does no I/O.
//
//	e := httpmsg.DialError(err)          // status and reason
//	res := httpmsg.ErrorResponse(req, e) // for the client
package httpmsg
