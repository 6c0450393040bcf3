// Package benchdoc updates the sections of docs/reference/benchmarks.md that benchmarks generate.
package benchdoc

import (
	"cmp"
	"fmt"
	"os"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"time"
)

// Write replaces the text between a section's markers in the document at path, or appends the section if it is missing.
// It adds the date, the host and the command. The rest of the document is unchanged.
func Write(path, name, body, command string) error {
	raw, err := os.ReadFile(path)
	if err != nil {
		return fmt.Errorf("write section %s: %w", name, err)
	}
	begin, end := "<!-- bench:"+name+":begin -->", "<!-- bench:"+name+":end -->"
	document := string(raw)
	if !strings.Contains(document, begin) {
		document = strings.TrimRight(document, "\n") + "\n\n" + begin + "\n" + end + "\n"
	}
	head, rest, _ := strings.Cut(document, begin)
	_, tail, found := strings.Cut(rest, end)
	if !found {
		return fmt.Errorf("write section %s: %s lacks %s", name, path, end)
	}
	document = fmt.Sprintf("%s%s\n%s\n\n%s, on %s.\nRepeat: `%s`\n%s%s", head, begin, strings.Trim(body, "\n"),
		time.Now().UTC().Format(time.DateOnly), describeHost(), command, end, tail)
	if err := os.WriteFile(path, []byte(document), 0o644); err != nil {
		return fmt.Errorf("write section %s: %w", name, err)
	}
	return nil
}

// describeHost returns the number of CPUs and their model, or their architecture if the kernel names no model.
func describeHost() string {
	model := runtime.GOARCH
	info, _ := os.ReadFile("/proc/cpuinfo")
	if match := regexp.MustCompile(`(?m)^model name\s*: (.+)$`).FindSubmatch(info); match != nil {
		model = string(match[1])
	}
	return fmt.Sprintf("%d × %s", runtime.NumCPU(), model)
}

// Quantile returns the q-quantile of values by the nearest-rank method, or zero if there are none.
func Quantile[T cmp.Ordered](values []T, q float64) T {
	if len(values) == 0 {
		var zero T
		return zero
	}
	sorted := slices.Sorted(slices.Values(values))
	rank := int(q*float64(len(sorted)) + 0.999999) // 1-based
	return sorted[min(max(rank, 1), len(sorted))-1]
}

// FormatMedianP95 formats the median and the 95th percentile in seconds.
func FormatMedianP95(values []time.Duration) string {
	return fmt.Sprintf("%.2f s (%.2f)", Quantile(values, 0.5).Seconds(), Quantile(values, 0.95).Seconds())
}
