package config

import (
	"cmp"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/config/placeholder"
)

// For returns the check with the port and address that apply to one backend. Do not modify the result, which is
// usually c itself.
func (c *Check) For(b *Backend) *Check {
	if b.CheckPort == 0 && !b.CheckAddress.IsValid() {
		return c
	}
	own := *c
	own.Port, own.Address = cmp.Or(b.CheckPort, c.Port), cmp.Or(b.CheckAddress, c.Address)
	return &own
}

// Bytes returns the data that a valid step sends and expects.
func (s CheckStep) Bytes() (send, receive []byte) {
	send, _ = parseHex(s.SendHex)
	receive, _ = parseHex(s.ReceiveHex)
	return append(send, s.Send...), append(receive, s.Receive...)
}

// Equal reports whether two backends have the same settings.
func (b Backend) Equal(other Backend) bool { return b == other }

func (v *validator) check(p *Pool) {
	v.functions(p)
	for _, b := range p.Backends {
		v.checkEndpoint(p, b)
	}
	c := p.Check
	if c == nil {
		return
	}
	if count(v.has(&c.HTTP), v.has(&c.TCP), v.has(&c.UDP), v.has(&c.DNS), v.has(&c.GRPC), v.has(&c.MySQL),
		v.has(&c.Postgres), v.has(&c.Redis), v.has(&c.Func)) != 1 {
		v.errorf(c, CodeCheckKind,
			"write http: /PATH, tcp: true, udp: true, dns: NAME, grpc: SERVICE, mysql: USER, postgres: USER or redis: any",
			"a check is exactly one of http, tcp, udp, dns, grpc, mysql, postgres, redis, func")
		return
	}
	if v.has(&c.TCP) && !c.TCP {
		v.errorf(&c.TCP, CodeCheckKind, "remove the check to have none", "tcp: false does not define a check")
	}
	if v.has(&c.Func) && c.TLS {
		v.errorf(&c.TLS, CodeCheckKind, "remove it", "a function opens its own connections, so tls has no effect")
	}
	v.checkDatagram(c)
	if v.has(&c.HTTP) && !validTarget(c.HTTP) {
		v.errorf(&c.HTTP, CodeCheckKind, hintForValue("pools.*.check.http", c.HTTP, "begin it with /"),
			"%q is not a valid request path", c.HTTP)
	}
	if v.has(&c.Host) && !validField(c.Host) {
		v.errorf(&c.Host, CodeText, "", "%q cannot be a Host", c.Host)
	}
	if c.Redis != nil && c.Redis.User != "" && c.Redis.Password == "" {
		v.errorf(&c.Redis.User, CodeCheckKind, "add password; for a user with nopass, any text will do", "AUTH needs a password")
	}
	v.checkDrain(p)
	v.checkHeaders(c)
	v.checkSteps(c)
	v.checkTexts(c)
	otherPort := c.Port != 0 || slices.ContainsFunc(p.Backends, func(b *Backend) bool { return b.CheckPort != 0 })
	secure := p.TLS != nil && !otherPort && !c.IsUDP() && c.Func == ""
	needsName := p.TLS.NamedByHost() && (secure || c.TLS)
	if needsName && !p.TLS.Insecure && !v.has(&c.Host) {
		v.errorf(c, CodeServerName, "add host, with a site that all backends serve",
			"pool %q takes its server name from the request's host, but its check sets no host", p.Name)
	}
	v.checkParts(c, secure, needsName)
}

func (v *validator) checkDrain(p *Pool) {
	c := p.Check
	if len(c.Drain) == 0 {
		return
	}
	if p.OneAtATime() {
		v.errorf(&c.Drain, CodeCheckKind, "remove it, and use lbctl backend drain",
			"with balance: first, a drain moves the writes, so all nodes must apply it together")
	}
	for _, expected := range c.Expect {
		for status := expected.From; status <= expected.To; status++ {
			if !c.Drain.Contains(status) {
				return
			}
		}
	}
	v.errorf(&c.Drain, CodeCheckKind, "name a status that healthy backends do not send, such as 404", "drain has every status of expect")
}

// IsUDP reports whether there is a check and that check sends a datagram.
func (c *Check) IsUDP() bool { return c != nil && (c.UDP || c.DNS != "") }

// maxCheckDatagram limits a UDP check's datagram, in bytes, so that the datagram fits into a tunnel on any usual link.
const maxCheckDatagram = 1200

func (v *validator) checkDatagram(c *Check) {
	send := []byte(c.Send)
	if len(c.Steps) > 0 {
		send, _ = c.Steps[0].Bytes()
	}
	switch {
	case v.has(&c.UDP) && !c.UDP:
		v.errorf(&c.UDP, CodeCheckKind, "remove the check to have none", "udp: false does not define a check")
	case v.has(&c.DNS) && !validQueryName(c.DNS):
		v.errorf(&c.DNS, CodeCheckKind, `write a name that the servers resolve, such as example.com, or "." for the root`,
			"%q is not a valid name for a DNS query", c.DNS)
	case c.IsUDP() && c.TLS:
		v.errorf(&c.TLS, CodeCheckKind, "remove it", "a UDP check cannot use TLS")
	case c.UDP && (len(c.Steps) > 1 || len(send) > maxCheckDatagram):
		v.errorf(&c.UDP, CodeCheckKind, "", "a udp check sends one datagram of at most %d bytes", maxCheckDatagram)
	}
}

// validQueryName reports whether a DNS check can look up name. It rejects `dns: true`, which is probably a mistake
// modelled on `tcp: true` or `udp: true`.
func validQueryName(name string) bool {
	labels := strings.Split(strings.TrimSuffix(name, "."), ".")
	invalid := func(label string) bool { return len(label) > 63 || !validToken(label) }
	return name == "." || name != "true" && len(name) <= 253 && !slices.ContainsFunc(labels, invalid)
}

// checkParts reports settings that do not apply to this kind of check.
func (v *validator) checkParts(c *Check, secure, needsName bool) {
	requests, dialogue := v.has(&c.HTTP) || v.has(&c.GRPC), v.has(&c.TCP) || v.has(&c.UDP)
	for _, part := range []struct {
		name string
		at   any
		of   string
		fits bool
	}{
		{"method", &c.Method, "http", v.has(&c.HTTP)}, {"body", &c.Body, "http", v.has(&c.HTTP)},
		{"expect", &c.Expect, "http", v.has(&c.HTTP)}, {"steps", &c.Steps, "tcp and udp", dialogue},
		{"drain", &c.Drain, "http", v.has(&c.HTTP)},
		{"host", &c.Host, "http and grpc", requests || needsName}, {"headers", &c.Headers, "http and grpc", requests},
		{"send", &c.Send, "tcp and udp", dialogue}, {"receive", &c.Receive, "tcp and udp", dialogue},
	} {
		if v.has(part.at) && !part.fits {
			v.errorf(part.at, CodeCheckKind, "", "%s is for %s checks", part.name, part.of)
		}
	}
	if v.has(&c.Body) && c.Method == "HEAD" {
		v.errorf(&c.Body, CodeCheckKind, "use GET", "a response to HEAD has no body")
	}
	if v.has(&c.Certificate) && !secure && !c.TLS {
		v.errorf(&c.Certificate, CodeCheckKind, "set tls: true in the check", "this check does not use TLS, so there is no certificate")
	}
	if v.has(&c.Fast) && c.Fast > c.Interval {
		v.errorf(&c.Fast, CodeCheckKind, "", "fast is longer than the interval, %s", c.Interval)
	}
}

// checkEndpoint reports a port or address at which a backend cannot be checked.
func (v *validator) checkEndpoint(p *Pool, b *Backend) {
	if p.Check == nil {
		if b.CheckPort != 0 || b.CheckAddress.IsValid() {
			v.errorf(b, CodeCheckKind, "add check to the pool",
				"backend %s has a port or address for checks, but its pool has no check", b.Address)
		}
		return
	}
	switch c := p.Check.For(b); {
	case strings.HasPrefix(b.Address, "unix:") && (c.Port != 0) != c.Address.IsValid():
		v.errorf(b, CodeCheckKind, "set check_address and check_port", "backend %s has no IP address and no port to check", b.Address)
	case c.Address.IsUnspecified() || c.Address.IsMulticast(), c.Address.IsValid() && p.Bind.IsValid() && c.Address.Is4() != p.Bind.Is4():
		v.errorf(b, CodeAddress, "write a host address with the same IP version as bind", "%s cannot be checked at %s",
			b.Address, c.Address)
	}
}

func (v *validator) checkHeaders(c *Check) {
	for _, name := range keys(c.Headers) {
		switch at := v.keyAt(&c.Headers, name); {
		case strings.EqualFold(name, "host"):
			v.errorNode(at, CodeCheckKind, "write host beside headers", "header %q is set with its own key", name)
		case isFraming(name):
			v.errorNode(at, CodeCheckKind, "remove it", "header %q is set by the check itself", name)
		case !validToken(name) || !validField(c.Headers[name]):
			v.errorNode(at, CodeCheckKind,
				"", "%q is not a header name, or its value has a control character or leading or trailing space", name)
		}
	}
}

func (v *validator) checkSteps(c *Check) {
	if len(c.Steps) > 0 && c.Send+c.Receive != "" {
		v.errorf(&c.Steps, CodeCheckKind, "move them into a step", "a check with steps has no send or receive of its own")
	}
	for i := range c.Steps {
		s := &c.Steps[i]
		if *s == (CheckStep{}) || s.Send != "" && s.SendHex != "" || s.Receive != "" && s.ReceiveHex != "" {
			v.errorf(s, CodeCheckKind, "", "a step needs one of send and send_hex, one of receive and receive_hex, or both")
		}
		for _, digits := range []*string{&s.SendHex, &s.ReceiveHex} {
			if _, ok := parseHex(*digits); !ok && v.has(digits) {
				v.errorf(digits, CodeText, `such as "0a 00 ff"`, "these are not pairs of hexadecimal digits")
			}
		}
	}
}

// checkTexts reports texts that look like patterns, escapes or placeholders. A check takes its texts literally, so all
// backends would fail a check with such a text.
func (v *validator) checkTexts(c *Check) {
	sent, expected := []*string{&c.Send}, []*string{&c.Body, &c.Receive}
	for i := range c.Steps {
		sent, expected = append(sent, &c.Steps[i].Send), append(expected, &c.Steps[i].Receive)
	}
	for _, text := range expected {
		if strings.HasPrefix(*text, "~") || strings.HasPrefix(*text, "^") {
			v.errorf(text, CodeText, "write a part of the response, without ~ or ^ in front",
				"a check searches for plain text, not for a pattern")
		}
	}
	for _, text := range slices.Concat(sent, expected) {
		if strings.HasSuffix(*text, `\n`) {
			v.errorf(text, CodeText, "put the text in double quotes", `this \n is two characters, not the end of a line`)
		}
	}
	for _, text := range []*string{&c.HTTP, &c.Host} {
		if placeholder.IsIn(*text) {
			v.errorf(text, CodeText, "write the value itself", "placeholders are not expanded in a check")
		}
	}
}

// noteCheck warns about a tcp check that would leave MySQL's handshake incomplete.
func (v *validator) noteCheck(p *Pool) {
	c := p.Check
	if c == nil || !c.TCP || len(c.Steps) > 0 {
		return
	}
	if slices.ContainsFunc(p.Backends, func(b *Backend) bool { return isMySQL(p.Name, b.Address, c.For(b).Port) }) {
		v.note(&c.TCP, "write check: { mysql: USER }",
			"MySQL and MariaDB block a node after 100 incomplete handshakes, which tcp checks can cause")
	}
}
