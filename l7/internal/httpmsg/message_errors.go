package httpmsg

import (
	"errors"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/h1"
)

// RequestError translates an error of the codec into the error of the request.
func RequestError(err error) *l7.Error {
	e := &l7.Error{Status: 400, Source: l7.FromClient, Reason: lb.BadRequest, Err: err}
	var codec *h1.Error
	if !errors.As(err, &codec) {
		return e
	}
	e.Status = codec.Kind.Status()
	switch codec.Kind {
	case h1.BadFraming, h1.Truncated:
		e.Reason = lb.BadFraming
	case h1.TooLarge:
		e.Reason = lb.HeadTooLarge
	case h1.URITooLong:
		e.Reason = lb.URITooLong
	case h1.MethodRejected:
		e.Reason = lb.MethodRejected
	case h1.VersionRejected:
		e.Reason = lb.VersionRejected
	case h1.NotImplemented:
		e.Reason = lb.NotImplemented
	case h1.ExpectRejected:
		e.Reason = lb.ExpectRejected
	}
	return e
}

// ResponseError is the error of a backend that sent an invalid response.
func ResponseError(err error) *l7.Error {
	return &l7.Error{Status: 502, Source: l7.FromUpstream, Reason: lb.UpstreamProtocol, Sent: true, Err: err}
}

func VersionOf(minor int) l7.Version {
	if minor == 0 {
		return l7.HTTP10
	}
	return l7.HTTP11
}
