// Package nodefiles finds the files of a lab node that the scenarios and the soak damage with package repairtest.
package nodefiles

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
)

var (
	// generated matches hashes, dates and sequence numbers.
	generated = regexp.MustCompile(`[0-9a-f][0-9a-f-]{9,}`)
	// notState matches what an earlier repair or an interrupted write has left.
	notState = regexp.MustCompile(`\.damaged|/\.[^/]*$`)
)

// StateFiles returns a pattern for each of Muster's files in a lab node's directory. The patterns are relative to it, and
// the same in every run.
func StateFiles(nodeDir string) (patterns []string) {
	for _, root := range []string{"oem", "usr-local/.muster"} {
		// A running node removes files meanwhile.
		_ = fs.WalkDir(os.DirFS(nodeDir), root, func(path string, entry fs.DirEntry, err error) error {
			if err == nil && entry.Type().IsRegular() && !notState.MatchString(path) {
				patterns = append(patterns, generated.ReplaceAllString(path, "*"))
			}
			return nil
		})
	}
	slices.Sort(patterns)
	return slices.Compact(patterns)
}

// Find returns the last file in dir that matches a pattern, or "".
func Find(dir, pattern string) string {
	paths, _ := filepath.Glob(filepath.Join(dir, pattern)) // the pattern is valid
	if paths = slices.DeleteFunc(paths, notState.MatchString); len(paths) == 0 {
		return ""
	}
	return slices.Max(paths)
}
