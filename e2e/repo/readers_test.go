package repo

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"
)

// fleetTerm matches the words that only the operator of a fleet needs.
var fleetTerm = regexp.MustCompile(`(?i)\b(?:fleet|shop|roster)s?\b`)

// The owner of one site must not have to learn about fleets. A page may only end by pointing to them.
func TestDocs_OneSiteMentionsFleetsOnlyInClosingLink(t *testing.T) {
	for _, page := range navSection(t, "One site") {
		body := withoutClosingLink(readFile(t, filepath.Join("docs", page)))
		for i, line := range strings.Split(body, "\n") {
			assert.Empty(t, fleetTerm.FindAllString(line, -1),
				"docs/%s:%d: move this to a page for fleets, and link to that in the last paragraph", page, i+1)
		}
	}
}

// withoutClosingLink removes a page's last paragraph if that has a link and at most three lines.
func withoutClosingLink(page string) string {
	start := strings.LastIndex(strings.TrimRight(page, "\n"), "\n\n")
	if start < 0 {
		return page
	}
	last := strings.TrimSpace(page[start:])
	if strings.Contains(last, "](") && strings.Count(last, "\n") < 3 {
		return page[:start]
	}
	return page
}

// navSection returns the pages below a top-level entry of the nav in mkdocs.yml, relative to docs/.
func navSection(t *testing.T, title string) []string {
	t.Helper()
	var site struct{ Nav []map[string]any }
	require.NoError(t, yaml.Unmarshal([]byte(readFile(t, "mkdocs.yml")), &site))
	var pages []string
	for _, section := range site.Nav {
		pages = append(pages, navPages(section[title])...)
	}
	require.NotEmpty(t, pages, "the nav has no section %q", title)
	return pages
}

// navPages returns the pages of a nav entry, which is a page, a list of entries, or a title with an entry.
func navPages(entry any) []string {
	var pages []string
	switch entry := entry.(type) {
	case string:
		pages = append(pages, entry)
	case []any:
		for _, child := range entry {
			pages = append(pages, navPages(child)...)
		}
	case map[string]any:
		for _, child := range entry {
			pages = append(pages, navPages(child)...)
		}
	}
	return pages
}
