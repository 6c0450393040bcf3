package report

import (
	"fmt"
	"strings"
)

const preamble = `# Benchmarks

Each table comes from a single run that measured the peers sequentially on the same machine. Absolute figures vary with
the machine and its load, so compare ratios. ` + "`make -C e2e/bench peers`" + ` rewrites only the text between the markers.
`

// Replace replaces the text between a section's markers, or appends the section if it is absent. An empty document gets
// the preamble. It returns an error if a marker is missing or the two are out of order.
func Replace(document, section, body string) (string, error) {
	begin, end := "<!-- bench:"+section+":begin -->", "<!-- bench:"+section+":end -->"
	block := begin + "\n" + strings.Trim(body, "\n") + "\n" + end
	if document == "" {
		document = preamble
	}
	from, to := strings.Index(document, begin), strings.Index(document, end)
	switch {
	case from < 0 && to < 0:
		return strings.TrimRight(document, "\n") + "\n\n" + block + "\n", nil
	case from < 0 || to < from:
		return "", fmt.Errorf("write section %q: its markers are not a pair: want %s before %s", section, begin, end)
	default:
		return document[:from] + block + document[to+len(end):], nil
	}
}
