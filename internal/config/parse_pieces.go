package config

import (
	"reflect"
	"slices"
	"strings"

	"github.com/goccy/go-yaml/ast"
)

// checkedPiece is the decoded and validated form of a piece, which is the text of one pool or certificate entry. A
// checkedPiece never changes, because later configurations share it.
type checkedPiece struct {
	pool        *Pool // nil if the piece is a certificate
	certificate CertificateFiles
	tokens      int
	line        int         // the piece's first line in its original document; used to adjust positions if it moves
	files       []fileGroup // the files that the piece names
}

// placedPiece is a piece together with its position in the documents being parsed.
type placedPiece struct {
	*checkedPiece
	digest textDigest
	file   string
	line   int
	shared bool // the piece was reused from Options.Previous, so the positions of its fields are unknown
}

// isKnown reports whether Options.Previous has a piece with this text. The parser calls it to decide which pieces to
// skip.
func (p *parse) isKnown(text string) bool { return p.known[digestOf(text)] != nil }

// addPieces inserts the pools and certificates that the parser has skipped, and records the text of those that were
// parsed.
func (p *parse) addPieces(into *Config, doc *document) {
	tokens := len(doc.tokenLines)
	for _, list := range doc.pieces {
		for _, one := range list {
			if one.omitted {
				tokens, p.skips = tokens+p.known[digestOf(one.text)].tokens, true
			}
		}
	}
	p.needsAll = p.needsAll || tokens > maxTokens
	if len(p.errs) > 0 {
		return
	}
	if list := p.place(doc, p.places[&into.Pools].node); list != nil {
		p.addPools(into, list)
	}
	for _, l := range into.Listeners {
		if l.TLS != nil {
			p.addCertificates(l.TLS, p.place(doc, p.places[&l.TLS.Certificates].node))
		}
	}
}

// place returns the pools or certificates listed in n, each with its position, or nil if there are none. Each entry
// gets a digest of its text, by which a later parse can recognise it. The last entry gets no digest, because only the
// start of a following entry shows where the text ends.
func (p *parse) place(doc *document, n ast.Node) (all []placedPiece) {
	list := doc.pieces[n]
	all = slices.Grow(all, len(list))
	for i, one := range list {
		placed := placedPiece{file: doc.file, line: one.line, shared: one.omitted}
		if i < len(list)-1 && (one.omitted || doc.refusals == nil) { // the next parse must find a refusal again
			placed.digest = digestOf(one.text)
		}
		placed.checkedPiece = p.known[placed.digest]
		if !one.omitted {
			placed.checkedPiece = &checkedPiece{line: one.line, tokens: doc.tokensIn(one.line, one.line+strings.Count(one.text, "\n"))}
		}
		all = append(all, placed)
	}
	return all
}

func (p *parse) addPools(into *Config, list []placedPiece) {
	decoded := into.Pools
	into.Pools = make([]*Pool, len(list))
	for i := range list {
		if !list[i].shared {
			list[i].pool, decoded = decoded[0], decoded[1:]
		}
		into.Pools[i], p.pieces[list[i].pool] = list[i].pool, &list[i]
	}
}

func (p *parse) addCertificates(into *ServerTLS, list []placedPiece) {
	if list == nil {
		return
	}
	decoded := into.Certificates
	into.Certificates = make([]CertificateFiles, len(list))
	for i := range list {
		to := &into.Certificates[i]
		p.pieces[to], *to = &list[i], list[i].certificate
		if list[i].shared {
			continue
		}
		from := &decoded[0]
		*to, decoded = *from, decoded[1:]
		p.places[to], p.places[&to.ACME] = p.places[from], p.places[&from.ACME]
		p.places[&to.Cert], p.places[&to.Key] = p.places[&from.Cert], p.places[&from.Key]
		p.places[&to.Directory] = p.places[&from.Directory]
	}
	limit := shapeOf(reflect.TypeFor[ServerTLS]()).fields["certificates"]
	p.needsAll = p.needsAll || limit.checkRange(reflect.ValueOf(len(list))) != nil
}

// isShared reports whether a pool or certificate was checked for an earlier configuration.
func (p *parse) isShared(object any) bool { return p.pieces[object] != nil && p.pieces[object].shared }

// pieceFiles appends the files that a validated *Pool or *CertificateFiles refers to. For a newly parsed object, it
// calls list() to find them. A reused object already has them from the earlier parse.
//
// As a side effect, pieceFiles saves the object for the next parse, if the object is suitable for reuse.
func (v *validator) pieceFiles(all []fileGroup, object any, list func() []fileGroup) []fileGroup {
	p := v.pieces[object]
	if p == nil {
		return append(all, list()...)
	}
	if !p.shared {
		p.files = list()
		if f, ok := object.(*CertificateFiles); ok {
			p.certificate = *f
		}
	}
	if p.digest != (textDigest{}) && (p.pool == nil || !p.pool.selectsPort() && (p.pool.Hash == nil || p.pool.Hash.Key == "")) {
		v.config.pieces[p.digest] = p.checkedPiece
	}
	for _, g := range p.files {
		if p.line != p.checkedPiece.line || p.file != g.files[0].at.File {
			g.files = slices.Clone(g.files)
			for i := range g.files {
				g.files[i].at.File = p.file
				g.files[i].at.Line += p.line - p.checkedPiece.line
			}
		}
		all = append(all, g)
	}
	return all
}

// checksPiecesLike reports whether two configurations agree on the settings that affect how pieces are validated.
func (c *Config) checksPiecesLike(other *Config) bool {
	return c.ProxyHeaders == other.ProxyHeaders && (c.ACME.DNS == nil) == (other.ACME.DNS == nil)
}
