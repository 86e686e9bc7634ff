package httpcache

import "time"

// dateLayout is the preferred form of an HTTP date (RFC 9110 section 5.6.7).
const dateLayout = "Mon, 02 Jan 2006 15:04:05 GMT"

// parseDate reads an HTTP date in one of its three forms and returns Unix seconds. Letters match case-insensitively,
// and everything else must match exactly. now decides the century of a two-digit year in the RFC 850 form.
func parseDate(s string, now time.Time) (seconds int64, ok bool) {
	var day, month, year, clock string
	switch {
	case hasShape(s, "___, __ ___ ____ __:__:__ GMT"): // Sun, 06 Nov 1994 08:49:37 GMT
		if dayOfWeek(s[:3]) < 0 {
			return 0, false
		}
		day, month, year, clock = s[5:7], s[8:11], s[12:16], s[17:25]
	case hasShape(s, "___ ___ __ __:__:__ ____"): // Sun Nov  6 08:49:37 1994
		if dayOfWeek(s[:3]) < 0 {
			return 0, false
		}
		day = s[8:10]
		if day[0] == ' ' {
			day = day[1:]
		}
		month, clock, year = s[4:7], s[11:19], s[20:24]
	default: // Sunday, 06-Nov-94 08:49:37 GMT
		n := len(s) - len(", 06-Nov-94 08:49:37 GMT")
		if n < 6 || !fullDayOfWeek(s[:n]) {
			return 0, false
		}
		s = s[n:]
		if !hasShape(s, ", __-___-__ __:__:__ GMT") {
			return 0, false
		}
		day, month, year, clock = s[2:4], s[5:8], s[9:11], s[12:20]
	}
	return dateOf(day, month, year, clock, now)
}

// hasShape reports whether s equals shape, ignoring case. Each "_" in shape stands for any byte.
func hasShape(s, shape string) bool {
	if len(s) != len(shape) {
		return false
	}
	for i := range len(shape) {
		if shape[i] != '_' && lowerByte(s[i]) != lowerByte(shape[i]) {
			return false
		}
	}
	return true
}

func dateOf(day, month, year, clock string, now time.Time) (int64, bool) {
	d, okDay := number(day)
	y, okYear := number(year)
	h, okHour := number(clock[:2])
	m, okMinute := number(clock[3:5])
	s, okSecond := number(clock[6:])
	mon := monthOf(month)
	hasDate := okDay && okYear && mon != 0
	hasTime := okHour && okMinute && okSecond
	timeExists := h <= 23 && m <= 59 && s <= 60 // 60 is a leap second
	if !hasDate || !hasTime || !timeExists {
		return 0, false
	}
	if len(year) == 2 {
		// Assume the current century, or the previous one if the date would be more than 50 years in the future.
		y += now.Year() / 100 * 100
		if y > now.Year()+50 {
			y -= 100
		}
	}
	t := time.Date(y, mon, d, h, m, s, 0, time.UTC)
	if s < 60 && (t.Day() != d || t.Month() != mon) {
		return 0, false
	}
	return t.Unix(), d > 0
}

// number reads up to four digits.
func number(s string) (n int, ok bool) {
	for i := range len(s) {
		if !isDigit(s[i]) {
			return 0, false
		}
		n = 10*n + int(s[i]-'0')
	}
	return n, s != ""
}

func monthOf(s string) time.Month {
	for m := time.January; m <= time.December; m++ {
		if equalFold(s, m.String()[:3]) {
			return m
		}
	}
	return 0
}

func dayOfWeek(s string) time.Weekday {
	for d := time.Sunday; d <= time.Saturday; d++ {
		if equalFold(s, d.String()[:3]) {
			return d
		}
	}
	return -1
}

func fullDayOfWeek(s string) bool {
	d := dayOfWeek(s[:3])
	return d >= 0 && equalFold(s, d.String())
}
