// Package bandwidth parses download limits, so that the cloud-config and the command line share one syntax.
package bandwidth

import (
	"fmt"
	"math"
	"strconv"
	"strings"
)

// units are the suffixes of curl's --limit-rate, but decimal, as is usual for bandwidth.
var units = map[string]int64{"": 1, "k": 1000, "K": 1000, "M": 1000 * 1000, "G": 1000 * 1000 * 1000}

// Parse returns the bytes per second of a rate like 500k or 5M.
func Parse(text string) (int64, error) {
	digits := strings.TrimRight(text, "kKMG")
	unit, known := units[text[len(digits):]]
	n, err := strconv.ParseInt(digits, 10, 64)
	parsed := err == nil && known
	if !parsed || n < 0 || n > math.MaxInt64/unit {
		return 0, fmt.Errorf("invalid rate %q: use bytes per second, such as 500k or 5M", text)
	}
	return n * unit, nil
}
