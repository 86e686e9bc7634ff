package config

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"math"
	"net/netip"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// This file parses the scalar values that have their own syntax, such as durations and sizes.

// scalarProblem says why a text is not a valid value. The first %s in message stands for the key.
type scalarProblem struct {
	message, hint string
	outOfRange    bool // the value is well-formed, but too large or too small
}

func isNot(text, what, hint string) *scalarProblem {
	return &scalarProblem{message: fmt.Sprintf("%%s: %q is not %s", text, what), hint: hint}
}

// parseBool reads true or false.
func parseBool(text string) (bool, *scalarProblem) {
	if text == "true" || text == "false" {
		return text == "true", nil
	}
	hint := ""
	switch strings.ToLower(text) {
	case "yes", "on", "y":
		hint = "write true"
	case "no", "off", "n":
		hint = "write false"
	}
	return false, &scalarProblem{message: fmt.Sprintf("%%s is %q; it must be true or false", text), hint: hint}
}

// parseFloat reads a finite number.
func parseFloat(text string) (float64, *scalarProblem) {
	n, err := strconv.ParseFloat(text, 64)
	if err != nil || math.IsInf(n, 0) || math.IsNaN(n) {
		return 0, &scalarProblem{message: fmt.Sprintf("%%s is %q; it must be a number", text)}
	}
	return n, nil
}

// maxDuration bounds every duration in a document, so that every wait ends.
const maxDuration = 30 * 24 * time.Hour

// withDays matches a duration that begins with days, which package time does not read.
var withDays = regexp.MustCompile(`^(\d+(?:\.\d+)?)d(\d.*[a-z])?$`)

// parseDuration reads "500ms", "1h30m" or "7d". A day has 24 hours.
func parseDuration(text string) (time.Duration, *scalarProblem) {
	days, rest := 0.0, text
	if m := withDays.FindStringSubmatch(text); m != nil {
		days, _ = strconv.ParseFloat(m[1], 64) // infinite if the number is too large
		rest = cmp.Or(m[2], "0s")
	}
	t, err := time.ParseDuration(rest)
	ofDays := days * float64(24*time.Hour)
	switch {
	case err != nil:
		hint := "a number with ms, s, m, h or d: 500ms, 30s, 5m"
		if _, err := strconv.ParseFloat(text, 64); err == nil {
			hint = fmt.Sprintf("write %ss", text)
		}
		return 0, isNot(text, "a duration", hint)
	case t < 0 || ofDays+float64(t) > float64(maxDuration):
		return 0, &scalarProblem{message: "%s must be between 0s and 720h", outOfRange: true}
	}
	return time.Duration(ofDays) + t, nil
}

// sizeUnits are the units of sizes, longest first.
var sizeUnits = []struct {
	suffix string
	factor float64
}{
	{"KiB", 1 << 10}, {"MiB", 1 << 20}, {"GiB", 1 << 30}, {"TiB", 1 << 40},
	{"kB", 1e3}, {"KB", 1e3}, {"MB", 1e6}, {"GB", 1e9}, {"TB", 1e12}, {"B", 1}, {"", 1},
}

// parseSize reads "64KiB" as a number of bytes.
func parseSize(text string) (int64, *scalarProblem) {
	for _, u := range sizeUnits {
		digits, ok := strings.CutSuffix(text, u.suffix)
		if !ok {
			continue
		}
		n, err := strconv.ParseFloat(strings.TrimSpace(digits), 64)
		if err != nil || math.IsNaN(n) || strings.ContainsAny(digits, "eExXpPiI_") {
			break
		}
		if n*u.factor < 0 || n*u.factor > 1<<50 {
			return 0, &scalarProblem{message: fmt.Sprintf("%%s: %s is out of range", text), outOfRange: true}
		}
		return int64(n * u.factor), nil
	}
	hint := "a number with KiB, MiB or GiB: 64KiB"
	if unit := strings.TrimLeft(text, "0123456789"); len(unit) == 1 && unit != text && strings.Contains("kKmMgG", unit) {
		hint = fmt.Sprintf("write %s%siB", strings.TrimSuffix(text, unit), strings.ToUpper(unit))
	}
	return 0, isNot(text, "a size", hint)
}

// parseShare reads "20%" as 0.2.
func parseShare(text string) (float64, *scalarProblem) {
	digits, ok := strings.CutSuffix(text, "%")
	n, err := strconv.ParseFloat(strings.TrimSpace(digits), 64)
	switch {
	case !ok || err != nil || math.IsNaN(n):
		hint := "a number with %: 20%"
		if err == nil && !ok {
			hint = fmt.Sprintf("write %s%%", text)
		}
		return 0, isNot(text, "a percentage", hint)
	case n < 0 || n > 100:
		return 0, &scalarProblem{message: "%s must be between 0% and 100%", outOfRange: true}
	}
	return n / 100, nil
}

// parseAddr reads an IP address.
func parseAddr(text string) (netip.Addr, *scalarProblem) {
	a, err := netip.ParseAddr(text)
	if err != nil {
		return a, isNot(text, "an IP address", "")
	}
	return a.Unmap(), nil
}

// parseAddrPort reads an IP address with a port, or ":80" for all addresses.
func parseAddrPort(text string) (netip.AddrPort, *scalarProblem) {
	full := text
	if strings.HasPrefix(text, ":") {
		full = "[::]" + text // accepts IPv4 too
	}
	a, err := netip.ParseAddrPort(full)
	if err != nil {
		return a, isNot(text, "an address with a port", addressHint(text))
	}
	return netip.AddrPortFrom(a.Addr().Unmap(), a.Port()), nil
}

// addressHint suggests a correction for an invalid address with a port.
func addressHint(text string) string {
	if n, err := strconv.ParseUint(text, 10, 16); err == nil {
		return fmt.Sprintf("write %q", ":"+strconv.FormatUint(n, 10))
	}
	if a, err := netip.ParseAddr(text); err == nil {
		return fmt.Sprintf("the port is missing: %q", netip.AddrPortFrom(a, 80))
	}
	if port, ok := strings.CutPrefix(text, "*:"); ok {
		return fmt.Sprintf("write %q", ":"+port)
	}
	return `such as "192.0.2.10:80", "[2001:db8::1]:80" or ":80"; names are not looked up`
}

// parsePrefix reads a network.
func parsePrefix(text string) (netip.Prefix, *scalarProblem) {
	p, err := netip.ParsePrefix(text)
	if err != nil {
		hint := ""
		if a, err := netip.ParseAddr(text); err == nil {
			hint = fmt.Sprintf("write %q", netip.PrefixFrom(a, a.BitLen()))
		}
		return p, isNot(text, "a network", hint)
	}
	plain := plainPrefix(p.Masked())
	if p == plain {
		return p, nil
	}
	fault := "has host bits set"
	if p == p.Masked() {
		fault = "is IPv4 written as IPv6; client addresses are compared as IPv4"
	}
	return p, &scalarProblem{message: fmt.Sprintf("%%s: %q %s", text, fault), hint: fmt.Sprintf("write %q", plain)}
}

// plainPrefix converts an IPv4-mapped IPv6 network (RFC 4291 section 2.5.5.2) to IPv4. It returns other networks
// unchanged.
func plainPrefix(p netip.Prefix) netip.Prefix {
	if p.Addr().Is4In6() && p.Bits() >= 96 {
		return netip.PrefixFrom(p.Addr().Unmap(), p.Bits()-96)
	}
	return p
}

// parseStatusRange reads "200-299" or "200".
func parseStatusRange(text string) (from, to int, err error) {
	first, last, both := strings.Cut(text, "-")
	if !both {
		last = first
	}
	from, err1 := strconv.Atoi(first)
	to, err2 := strconv.Atoi(last)
	if err1 != nil || err2 != nil || from < 100 || to > 599 || from > to {
		return 0, 0, fmt.Errorf("%q is not a range of statuses such as 200-299", text)
	}
	return from, to, nil
}

// parseHex reads one or more pairs of hexadecimal digits, and ignores white space.
func parseHex(text string) (data []byte, ok bool) {
	data, err := hex.DecodeString(strings.Join(strings.Fields(text), ""))
	return data, err == nil && len(data) > 0
}
