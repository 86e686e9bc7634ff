package config

import (
	"fmt"
	"strings"
)

// nearest returns a hint that names the candidate most similar to word. If no candidate is similar, the hint lists all
// candidates, provided that there are only a few.
func nearest(word string, candidates []string) string {
	best, bestDistance := "", max(2, len(word)/3)+1
	for _, c := range candidates[:min(len(candidates), 1000)] {
		if d := editDistance(strings.ToLower(word), strings.ToLower(c), bestDistance); d < bestDistance && d < max(len(word), len(c)) {
			best, bestDistance = c, d
		}
	}
	switch {
	case best != "":
		return fmt.Sprintf("did you mean %q?", best)
	case len(candidates) == 0 || len(candidates) > 16:
		return ""
	}
	return "use one of: " + strings.Join(candidates, ", ")
}

// maxCompared bounds the length of the words that editDistance compares, in bytes.
const maxCompared = 64

// editDistance returns the Levenshtein distance, but at most limit.
func editDistance(a, b string, limit int) int {
	if len(a) > maxCompared || len(b) > maxCompared || max(len(a)-len(b), len(b)-len(a)) >= limit {
		return limit
	}
	var rows [2][maxCompared + 1]int
	previous, row := &rows[0], &rows[1]
	for j := range len(b) + 1 {
		previous[j] = j
	}
	for i := range len(a) {
		row[0] = i + 1
		for j := range len(b) {
			substitute := previous[j]
			if a[i] != b[j] {
				substitute++
			}
			row[j+1] = min(previous[j+1]+1, row[j]+1, substitute)
		}
		previous, row = row, previous
	}
	return min(previous[len(b)], limit)
}
