package filter

import (
	"errors"
	"fmt"
	"hash/maphash"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// Require a signed token (JWT) in the header `Authorization: Bearer`, and verify it without a gateway.
type jwtSettings struct {
	// Issuer of the tokens, exactly as it appears in their `iss` claim. `https://accounts.google.com` also admits
	// `accounts.google.com`, and the reverse, because Google uses both.
	Issuer string `yaml:"issuer" need:"true" range:"1..1024"`
	// Names under which the issuer knows this API. A token's `aud` claim, or its `audience_claim`, must contain one of them.
	Audience []string `yaml:"audience" need:"true" range:"1..16"`
	// Claim that is compared with `audience`. The access tokens of Amazon Cognito have `client_id` in place of `aud`.
	AudienceClaim string `yaml:"audience_claim" default:"aud" range:"1..256"`
	// The issuer's public keys (JWKS): a file, or a URL that `pool` serves. lbd fetches the URL again after 5 minutes.
	// A token with an unknown key also triggers a fetch, at most once every 3 s. If a fetch fails, lbd keeps the
	// previous keys.
	Keys config.Source `yaml:"keys" need:"true"`
	// Pool that serves the URL in `keys`. The pool needs `tls` if the URL begins with https.
	Pool config.PoolRef `yaml:"pool"`
	// Claims to pass to the backend in request headers. For example, `x-user: sub` puts the `sub` claim in the header
	// x-user. Clients cannot set these headers on any route. A dotted name, such as `realm_access.roles`, selects a
	// nested claim. A list is sent with commas between its elements, and an object is sent as JSON. Commas within an
	// element, control characters, and leading and trailing spaces are percent-encoded.
	Claims map[string]string `yaml:"claims" range:"0..64"`
	// Cookie that may carry the token. A page of another origin can use it only for GET, HEAD and OPTIONS, and not for a
	// WebSocket, unless an earlier `cors` filter allows that origin with `credentials`. Default: none.
	Cookie string `yaml:"cookie" range:"1..64"`
	// Query parameter that may carry the token, as a browser's WebSocket needs. lbd masks it in the log, and moves it to
	// `Authorization` for the backend. Default: none.
	Query string `yaml:"query" range:"1..64"`
	// Tolerated difference between this node's clock and the issuer's clock.
	Leeway time.Duration `yaml:"leeway" default:"30s" range:"0s..5m"`
}

// verifyJWT requires a JSON Web Token (RFC 7519) as a bearer token (RFC 6750):
//
//	jwt: { issuer: "https://id.example", audience: api, keys: "https://id.example/jwks.json", pool: id, claims: { x-user: sub } }
//
// Tokens are verified on the event loop, and the result is cached until the token expires. A request leaves the loop
// only if its key is still being fetched, or if the key is so large that verifying would block other requests.
func verifyJWT(n config.Node) (l7.Filter, error) {
	v, err := newTokenVerifier(n)
	if err != nil {
		return l7.Filter{}, err
	}
	return v.filter(), nil
}

// tokenVerifier verifies the bearer tokens of the requests on one route.
type tokenVerifier struct {
	challenge         string // WWW-Authenticate without an error code
	claims            []claimField
	names             []string // header names from the `claims` setting, in lower case
	leeway            time.Duration
	parser            *jwt.Parser
	issuers, audience []string
	audienceClaim     string
	keys              *issuerKeys
	places            tokenPlaces
	tokens            l7.Local[bearerToken]
}

// claimField names a claim, and the request header field that passes its value to the backend.
type claimField struct{ name, claim string }

// bearerToken is the token of a request, and the result of its verification.
type bearerToken struct {
	text   string
	valid  bool
	fields l7.Header // header fields that pass the token's claims to the backend
	lists  uint64    // bit i is set if the token has a list for tokenVerifier.claims[i]
	// laterLists takes the place of lists if the token is verified off the loop, in a shallow copy of this struct.
	laterLists *uint64
	err        error // why the token is not valid
	// arrival is set if the token still has to be verified off the loop. The channel is closed once there is no key
	// fetch left to wait for.
	arrival <-chan struct{}
}

// googleIssuers are the two values that Google documents for the issuer of its ID tokens.
var googleIssuers = []string{"https://accounts.google.com", "accounts.google.com"}

func newTokenVerifier(n config.Node) (*tokenVerifier, error) {
	var c jwtSettings
	if err := n.Decode(&c); err != nil {
		return nil, err
	}
	v := &tokenVerifier{leeway: c.Leeway, issuers: []string{c.Issuer}, audience: c.Audience, audienceClaim: c.AudienceClaim}
	if slices.Contains(googleIssuers, c.Issuer) {
		v.issuers = googleIssuers
	}
	for _, name := range c.Audience {
		if err := checkValue(n.Key("audience"), "aud", name); err != nil || name == "" || strings.ContainsAny(name, `"\`) {
			return nil, n.Key("audience").Errorf("audience %q is empty, or has a quote, a backslash or a control character", name)
		}
	}
	v.challenge = `Bearer realm="` + c.Audience[0] + `"`
	for _, name := range slices.Sorted(maps.Keys(c.Claims)) {
		lower := strings.ToLower(name)
		if err := checkName(n.Key("claims"), name); err != nil {
			return nil, err
		}
		if lower == "authorization" || lower == "host" || slices.Contains(v.names, lower) {
			return nil, n.Key("claims").Errorf("%s cannot carry a claim, or is listed twice", name)
		}
		v.names, v.claims = append(v.names, lower), append(v.claims, claimField{name, c.Claims[name]})
	}
	var err error
	if v.places, err = newTokenPlaces(n, &c); err != nil {
		return nil, err
	}
	v.keys, err = newIssuerKeys(n, &c)
	if err != nil {
		return nil, err
	}
	v.parser = jwt.NewParser(jwt.WithValidMethods(slices.Concat(rsaAlgorithms, ecdsaAlgorithms, ed25519Algorithms)),
		jwt.WithExpirationRequired(), jwt.WithLeeway(c.Leeway),
		jwt.WithJSONNumber(), jwt.WithTimeFunc(func() time.Time { return v.keys.now() }))
	return v, nil
}

func (v *tokenVerifier) filter() l7.Filter {
	return stock.Extend(l7.Filter{
		Name: "jwt", AddsNoRights: true, Authorizes: true, Identity: v.names, Blocking: true, Inline: v.verifyInline, Request: v.request,
	}, stock.Extras{ChecksAuthorization: true, FormOf: v.formOf, SecretParameter: v.places.parameter, SecretCookie: v.places.cookie})
}

// formOf implements stock.Extras.FormOf. OAuth separates scopes by spaces (RFC 8693, section 4.2).
func (v *tokenVerifier) formOf(s *l7.Session, header string) stock.Form {
	t, i := v.tokens.Of(s), slices.IndexFunc(v.names, func(name string) bool { return httpfield.SameName(name, header) })
	lists := t.lists
	if t.laterLists != nil {
		lists = *t.laterLists
	}
	switch claim := v.claims[i].claim; {
	case lists>>i&1 != 0:
		return stock.ClaimList
	case claim == "scope" || claim == "scp":
		return stock.ClaimWords
	}
	return stock.Claim
}

// Reasons for rejecting a token. The client never sees these texts, only the error codes of RFC 6750, section 3.1.
var (
	errNoToken        = errors.New("the request has no bearer token")
	errNotOneToken    = errors.New("the Authorization field does not have exactly one bearer token")
	errCriticalHeader = errors.New("the token demands extensions (crit)")
	errUnknownKey     = errors.New("no key of the issuer has this ID and algorithm")
	errManyKeys       = errors.New("the token has no key ID, and several keys fit")
	errSlowKey        = errors.New("the key is too slow to verify on the event loop")
)

// verifyInline tries to verify a request's token on the event loop, and reports whether the result is final. If it is
// not, the Request phase verifies the token off the loop.
func (v *tokenVerifier) verifyInline(s *l7.Session) bool {
	t := v.tokens.Of(s)
	*t = bearerToken{}
	t.text, t.err = v.places.find(s)
	if t.err != nil {
		return true
	}
	set := v.keys.current(s)
	v.verify(t, set, set.quickKeyOf)
	switch {
	case t.valid:
	case errors.Is(t.err, errUnknownKey):
		t.arrival = v.keys.fetch(s, set)
	case errors.Is(t.err, errSlowKey):
		t.arrival = arrived
	}
	if t.arrival != nil {
		t.text = strings.Clone(t.text) // the goroutine may outlive the request
		t.laterLists = new(uint64)
	}
	return t.arrival == nil
}

func (v *tokenVerifier) request(s *l7.Session) (*l7.Response, error) {
	t := v.tokens.Of(s)
	if t.arrival != nil {
		if err := v.verifyLater(s, t); err != nil {
			return nil, err
		}
	}
	if !t.valid {
		return nil, v.refusal(t.err)
	}
	v.places.moveToHeader(s.Request, t.text)
	replaceFields(&s.Request.Header, v.names, t.fields)
	return nil, nil
}

// verifyLater waits for the key of a token, and then verifies the token off the loop.
func (v *tokenVerifier) verifyLater(s *l7.Session, t *bearerToken) error {
	if err := v.keys.await(s, t.arrival); err != nil {
		return err
	}
	if err := acquireSlowSlot(s); err != nil {
		return err
	}
	defer slowSlots.Release()
	set := v.keys.set.Load()
	v.verify(t, set, set.keyOf)
	*t.laterLists = t.lists
	return nil
}

// refusal returns the error for the client (RFC 6750, section 3). Requests without a token get
// no error code.
func (v *tokenVerifier) refusal(err error) error {
	e := &l7.Error{Status: 401, Source: l7.FromClient, Reason: lb.Unauthorized, Err: err}
	code := `, error="invalid_token"`
	switch {
	case errors.Is(err, errNoToken):
		code = ""
	case errors.Is(err, errForeignOrigin):
		return &l7.Error{Status: 403, Source: l7.FromClient, Reason: lb.CORSRejected, Err: err}
	case errors.Is(err, errNotOneToken), errors.Is(err, errSeveralTokens):
		e.Status, code = 400, `, error="invalid_request"`
	case errors.Is(err, errUnknownKey):
		if missing := v.keys.unavailable(); missing != nil {
			return missing
		}
	}
	e.Header = l7.Header{{Name: "WWW-Authenticate", Value: v.challenge + code}}
	return e
}

// findToken returns the token of an Authorization field (RFC 6750, section 2.1).
func findToken(field string) (string, error) {
	scheme, token, _ := strings.Cut(field, " ")
	token = strings.Trim(token, " ")
	if !strings.EqualFold(scheme, "bearer") {
		return "", errNoToken
	}
	// Three calls of strings.Contains are faster than one of strings.ContainsAny.
	hasSeveral := strings.Contains(token, " ") || strings.Contains(token, "\t") || strings.Contains(token, ",")
	if token == "" || hasSeveral {
		return "", errNotOneToken
	}
	return token, nil
}

// verify verifies a token and stores the result in t.
func (v *tokenVerifier) verify(t *bearerToken, set *keySet, keyOf jwt.Keyfunc) {
	verified, err := v.allowanceOf(t.text, set, keyOf)
	t.fields, t.lists, t.valid, t.err = verified.fields, verified.lists, err == nil, err
}

// tokenSeed is the secret seed for the hashes under which verified tokens are cached. The hashing prevents timing
// attacks: two tokens are compared only if their 64-bit hashes are equal, so a client cannot guess a cached token byte
// by byte.
var tokenSeed = maphash.MakeSeed()

// allowanceOf verifies a token and returns the fields that the backend gets.
func (v *tokenVerifier) allowanceOf(token string, set *keySet, keyOf jwt.Keyfunc) (a allowance, _ error) {
	hash := maphash.String(tokenSeed, token)
	if known, ok := set.verified.find(hash, v.keys.now()); ok && known.token == token {
		return known, nil
	}
	claims := jwt.MapClaims{}
	if _, err := v.parser.ParseWithClaims(token, claims, keyOf); err != nil {
		return a, err
	}
	if err := v.checkParties(claims); err != nil {
		return a, err
	}
	expiry, err := claims.GetExpirationTime()
	if err != nil {
		return a, err
	}
	a.until, a.token = expiry.Add(v.leeway), strings.Clone(token)
	for i, c := range v.claims {
		claim := findClaim(claims, c.claim)
		if text := claimText(claim); text != "" {
			a.fields = append(a.fields, l7.Field{Name: c.name, Value: text})
		}
		if _, isList := flatList(claim); isList {
			a.lists |= 1 << i
		}
	}
	set.verified.add(hash, a)
	return a, nil
}

// checkParties fails unless a token is from the issuer and for this API.
func (v *tokenVerifier) checkParties(claims jwt.MapClaims) error {
	if issuer, _ := claims["iss"].(string); !slices.Contains(v.issuers, issuer) {
		return jwt.ErrTokenInvalidIssuer
	}
	claim, has := claims[v.audienceClaim]
	if !has {
		return fmt.Errorf("the token has no claim %s; set audience_claim to the claim that names this API", v.audienceClaim)
	}
	names, _ := jwt.MapClaims{"aud": claim}.GetAudience() // a string or a list of strings; any other value names nobody
	if !slices.ContainsFunc(names, func(name string) bool { return slices.Contains(v.audience, name) }) {
		return jwt.ErrTokenInvalidAudience
	}
	return nil
}
