package acme

import (
	"context"
	"crypto/hmac"
	"crypto/md5"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"

	"github.com/miekg/dns"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/textfile"
)

// tsigFudge is the permitted clock difference, in seconds.
const tsigFudge = 300

// algorithms are tried in turn if none is configured. RFC 8945, section 6, advises against MD5.
var algorithms = []string{"hmac-sha256", "hmac-sha512", "hmac-sha384", "hmac-sha224", "hmac-sha1"}

// sendUpdate sends a dynamic update, signed with TSIG if there is a key (RFC 8945), and returns the response. A server
// responds with BADKEY if it expects a different algorithm for the key. After that error, sendUpdate tries the next
// algorithm.
func (m *Manager) sendUpdate(ctx context.Context, client *dns.Client, u *config.DNSUpdate, update *dns.Msg) (*dns.Msg, error) {
	if u.Key == "" {
		response, _, err := client.ExchangeContext(ctx, update, u.Server)
		return response, err
	}
	text, err := m.opts.Read(u.KeyFile)
	if err != nil {
		return nil, fmt.Errorf("read acme.dns.rfc2136.key_file: %w", err)
	}
	key, secret := dns.CanonicalName(u.Key), strings.TrimSpace(string(textfile.Decode(text)))
	raw, err := base64.StdEncoding.DecodeString(secret)
	if err != nil {
		return nil, fmt.Errorf("%s must hold only the secret of the key, in base64", u.KeyFile)
	}
	client.TsigSecret = map[string]string{key: secret}
	candidates := algorithms
	if u.Algorithm != "" {
		candidates = []string{u.Algorithm}
	}
	for _, algorithm := range candidates {
		if algorithm == "hmac-md5" {
			algorithm, client.TsigProvider = dns.HmacMD5, md5Key(raw)
		}
		signed := update.Copy().SetTsig(key, dns.Fqdn(algorithm), tsigFudge, m.now().Unix())
		response, _, err := client.ExchangeContext(ctx, signed, u.Server)
		if response == nil || response.IsTsig() == nil {
			return response, err
		}
		switch response.IsTsig().Error {
		case dns.RcodeBadKey:
			continue
		case dns.RcodeBadSig:
			return nil, fmt.Errorf("the server's secret differs from %s for the key %s (BADSIG)", u.KeyFile, u.Key)
		case dns.RcodeBadTime:
			return nil, errors.New("the clocks of the server and of this node differ (BADTIME)")
		}
		return response, err
	}
	return nil, fmt.Errorf("the server has no key %s with %s (BADKEY); correct key, or set algorithm",
		u.Key, strings.Join(candidates, ", "))
}

// md5Key signs with HMAC-MD5, which the library lacks.
type md5Key []byte

// Generate implements dns.TsigProvider.
func (k md5Key) Generate(message []byte, _ *dns.TSIG) ([]byte, error) {
	h := hmac.New(md5.New, k)
	h.Write(message)
	return h.Sum(nil), nil
}

// Verify implements dns.TsigProvider.
func (k md5Key) Verify(message []byte, t *dns.TSIG) error {
	want, _ := k.Generate(message, t)
	if got, err := hex.DecodeString(t.MAC); err != nil || !hmac.Equal(got, want) {
		return dns.ErrSig
	}
	return nil
}
