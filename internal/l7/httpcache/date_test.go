package httpcache

import (
	"testing"
	"time"
)

func TestDatesHaveOneOfThreeForms(t *testing.T) {
	day := time.Date(2050, 8, 18, 2, 1, 18, 0, time.UTC).Unix()
	for _, c := range []struct {
		name, date string
		want       int64 // 0: rejected
	}{
		{"9110 5.6.7: IMF-fixdate", "Thu, 18 Aug 2050 02:01:18 GMT", day},
		{"9110 5.6.7: RFC 850", "Thursday, 18-Aug-50 02:01:18 GMT", day},
		{"9110 5.6.7: RFC 850, more than 50 years ahead", "Sunday, 06-Nov-94 08:49:37 GMT", 784111777},
		{"9110 5.6.7: asctime", "Thu Aug 18 02:01:18 2050", day},
		{"9110 5.6.7: asctime with one digit", "Mon Aug  8 02:01:18 2050", day - 10*86400},
		{"the last second of a day", "Thu, 01 Jan 1970 23:59:59 GMT", 86399},
		{"a leap second at the end of a day", "Thu, 01 Jan 1970 23:59:60 GMT", 86400},
		{"exactly 50 years ahead", "Saturday, 05-Dec-76 00:00:00 GMT", time.Date(2076, 12, 5, 0, 0, 0, 0, time.UTC).Unix()},
		{"another case", "THU, 18 aug 2050 02:01:18 gMT", day},
		{"another weekday", "Fri, 18 Aug 2050 02:01:18 GMT", day},
		{"a leap second", "Thu, 18 Aug 2050 02:00:60 GMT", day - 18},
		{"after 2^31 seconds", "Sun, 21 Nov 2286 04:46:39 GMT", 10000039599},

		{"another zone", "Thu, 18 Aug 2050 02:01:18 UTC", 0},
		{"a longer zone", "Thu, 18 Aug 2050 02:01:18 AEST", 0},
		{"no comma", "Thu 18 Aug 2050 02:01:18 GMT", 0},
		{"two digits of the year", "Thu, 18 Aug 50 02:01:18 GMT", 0},
		{"two spaces", "Thu, 18  Aug  2050 02:01:18 GMT", 0},
		{"hyphens", "Thu, 18-Aug-2050 02:01:18 GMT", 0},
		{"points", "Thu, 18 Aug 2050 02.01.18 GMT", 0},
		{"one digit of the hour", "Thu, 18 Aug 2050 2:01:18 GMT", 0},
		{"no such day", "Thu, 31 Sep 2050 02:01:18 GMT", 0},
		{"day 0", "Thu, 00 Sep 2050 02:01:18 GMT", 0},
		{"no such hour", "Thu, 18 Aug 2050 24:01:18 GMT", 0},
		{"no such minute", "Thu, 18 Aug 2050 02:60:18 GMT", 0},
		{"no such second", "Thu, 18 Aug 2050 02:01:61 GMT", 0},
		{"a leap second in no such hour", "Thu, 18 Aug 2050 24:01:60 GMT", 0},
		{"a leap second on day 0", "Thu, 00 Aug 2050 02:01:60 GMT", 0},
		{"no such month", "Thu, 18 Aux 2050 02:01:18 GMT", 0},
		{"no such weekday", "Thx, 18 Aug 2050 02:01:18 GMT", 0},
		{"a short weekday in the form of RFC 850", "Thu, 18-Aug-50 02:01:18 GMT", 0},
		{"0", "0", 0},
		{"empty", "", 0},
	} {
		if got, ok := parseDate(c.date, received); ok != (c.want != 0) || ok && got != c.want {
			t.Errorf("%s: %d, %v, want %d", c.name, got, ok, c.want)
		}
	}
}

func TestEveryByteOfADateIsChecked(t *testing.T) {
	for _, valid := range []string{"Thu, 18 Aug 2050 02:01:60 GMT", "Thursday, 18-Aug-50 02:01:18 GMT", "Thu Aug 18 02:01:18 2050"} {
		for i := range len(valid) {
			for _, text := range []string{valid[:i] + "x" + valid[i+1:], valid[:i], valid[i+1:], valid + "x"} {
				if _, ok := parseDate(text, received); ok {
					t.Errorf("%q is accepted", text)
				}
			}
		}
	}
}
