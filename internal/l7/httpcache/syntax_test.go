package httpcache

import (
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/l7/h1"
)

// 64 KiB of escaped quotes took seconds when each quote was searched for its end. 32 times the size then cost 1000
// times as much.
func TestLongListsTakeLinearTime(t *testing.T) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	for _, unit := range []string{`"\`, `",\`, `"`, ",", `",`, "a,", "=", `\"`, " "} {
		short, long := costOfLists(strings.Repeat(unit, 2<<10/len(unit))), costOfLists(strings.Repeat(unit, 64<<10/len(unit)))
		if long > 250*short {
			t.Errorf("%q repeated: 2 KiB cost %v of CPU time, and 64 KiB %v", unit, short, long)
		}
	}
}

// costOfLists returns the least CPU time that this thread needs for all lists with a value.
func costOfLists(value string) time.Duration {
	var fields []h1.Field
	const names = "Cache-Control Accept-Encoding Accept-Language If-None-Match Vary CDN-Cache-Control Range Cache-Groups"
	for name := range strings.FieldsSeq(names) {
		fields = append(fields, h1.Field{Name: name, Value: value})
	}
	fields = append(fields, h1.Field{Name: "ETag", Value: `"x"`})
	cpu := func() time.Duration {
		var now unix.Timespec
		unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &now)
		return time.Duration(now.Nano())
	}
	least := time.Hour
	for range 3 {
		began := cpu()
		q := NewRequest("GET", fields)
		AppendVariant(nil, "accept-encoding,accept-language,cookie", fields)
		(&Object{Status: 200}).Answer(&q, fields, 10)
		(&Policy{}).Store(&q, &Response{Status: 200, Fields: fields})
		AppendStored(nil, fields, received)
		AppendTags(nil, "", fields)
		least = min(least, cpu()-began)
	}
	return least
}

func TestListsAreSplitAtCommasOutsideOfStrings(t *testing.T) {
	for list, want := range map[string][]string{
		" \ta \t,\t b\t , ": {"a", "b", ""}, `"a,\",b",c`: {`"a,\",b"`, "c"}, `a,"b,c`: {"a", `"b`, "c"}, `"",a`: {`""`, "a"},
	} {
		if got := slices.Collect(members(list)); !slices.Equal(got, want) {
			t.Errorf("%q: got %q, want %q", list, got, want)
		}
	}
}

func TestEachByteHasTheClassThatTheGrammarGivesIt(t *testing.T) {
	const digits, letters = "0123456789", "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
	for i := range 256 {
		s := string([]byte{byte(i)})
		token, _ := cutToken(s)
		_, isNumber := parseSeconds(s)
		hasOtherCase := equalFold(s, string([]byte{byte(i) ^ 0x20}))
		for class, got := range map[string]bool{digits + letters + "!#$%&'*+-.^_`|~": token == s, digits: isNumber, letters: hasOtherCase} {
			if got != strings.Contains(class, s) {
				t.Errorf("%q counts as one of %s: %v", s, class, got)
			}
		}
	}
}
