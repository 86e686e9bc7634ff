package api

import (
	"strings"

	"github.com/cirque-lb/lb/internal/terms"
)

// Subject says what a problem is about, in the form that operators read and nodes exchange. It is either a part of lbd, such
// as "store", or an object's kind and name, such as "pool shop". Only this file knows how those are joined.
type Subject string

// The parts of lbd whose problems other code looks for.
const (
	SubjectStore   Subject = "store"
	SubjectDataDir Subject = "data_dir"
	SubjectL2      Subject = "announce.l2"
)

// SubjectKind is a kind of object that can have a problem.
type SubjectKind string

// The kinds of objects.
const (
	AboutBackend     SubjectKind = "backend"
	AboutBuffer      SubjectKind = "buffer of pool"
	AboutCanary      SubjectKind = "canary"
	AboutCertificate SubjectKind = "certificate"
	AboutClock       SubjectKind = "clock of"
	AboutDiscovery   SubjectKind = "discovery"
	AboutHost        SubjectKind = "host"
	AboutListener    SubjectKind = "listener"
	AboutNode        SubjectKind = "node"
	AboutPool        SubjectKind = "pool"
	AboutRoute       SubjectKind = "route"
	AboutRouter      SubjectKind = "router"
	AboutService     SubjectKind = "service"
	AboutVIP         SubjectKind = "VIP"
	AboutWorker      SubjectKind = "worker"
)

// Named returns the subject for an object of this kind.
func (k SubjectKind) Named(name string) Subject { return Subject(string(k) + " " + name) }

// Name returns the name of the subject's object, if the object is of this kind.
func (s Subject) Name(kind SubjectKind) (name string, ok bool) {
	if name, ok = strings.CutPrefix(string(s), string(kind)+" "); !ok {
		return "", false
	}
	return name, true
}

// BackendSubject returns the subject for a backend.
func BackendSubject(id terms.BackendID) Subject { return AboutBackend.Named(id.String()) }

// Backend returns the backend that the subject names, if it names one.
func (s Subject) Backend() (id terms.BackendID, ok bool) {
	name, ok := s.Name(AboutBackend)
	ok = ok && id.UnmarshalText([]byte(name)) == nil
	return id, ok
}
