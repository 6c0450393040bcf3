package repo

import (
	"go/ast"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The tests in this file compare the documentation with the code, because wrong documentation is worse than none.

// repositoryURL is the prefix of links from the documentation site to files outside docs/.
const repositoryURL = "https://github.com/muster-edge/muster/blob/main/"

// resolveLink returns the path, relative to the repository root, of a link in a document in dir.
func resolveLink(dir, link string) string {
	if path, ok := strings.CutPrefix(link, repositoryURL); ok {
		return path
	}
	return filepath.Join(dir, link)
}

func TestDocs_LinksResolve(t *testing.T) {
	link := regexp.MustCompile(`\]\(((?:` + regexp.QuoteMeta(repositoryURL) + `)?[^)#: ]*)(?:#([^) ]+))?\)`)
	for _, file := range documents(t) {
		for _, match := range link.FindAllStringSubmatch(stripCodeBlocks(readFile(t, file)), -1) {
			target := file
			if match[1] != "" {
				target = resolveLink(filepath.Dir(file), match[1])
			}
			_, err := os.Stat(target)
			if assert.NoError(t, err, "link in %s", file) && match[2] != "" {
				found := slices.Contains(anchors(readFile(t, target)), match[2])
				assert.True(t, found, "%s links to %s#%s, which is not a heading", file, target, match[2])
			}
		}
	}
}

// stripCodeBlocks removes code blocks, so that shell comments are not mistaken for headings.
func stripCodeBlocks(document string) string {
	return regexp.MustCompile("(?ms)^ *```.*?^ *```$").ReplaceAllString(document, "")
}

// anchors returns the anchors that GitHub generates for a document's headings.
func anchors(document string) []string {
	var found []string
	for _, heading := range regexp.MustCompile(`(?m)^#+ (.+)$`).FindAllStringSubmatch(stripCodeBlocks(document), -1) {
		plain := regexp.MustCompile(`[^\p{L}\p{N}_ -]`).ReplaceAllString(strings.ToLower(heading[1]), "")
		found = append(found, strings.ReplaceAll(plain, " ", "-"))
	}
	return found
}

func TestBenchmarksDoc_NamesDateHostAndCommandOfTables(t *testing.T) {
	origin := regexp.MustCompile(`(?m)^\d{4}-\d\d-\d\d.*, on .+\nRepeat:`)
	for section := range strings.SplitSeq(readFile(t, "docs/reference/benchmarks.md"), "\n## ") {
		if lastRow := strings.LastIndex(section, "\n|"); lastRow >= 0 {
			heading, _, _ := strings.Cut(section, "\n")
			assert.Regexp(t, origin, section[lastRow:], heading)
		}
	}
}

func TestContributingGuide_NamesExistingPackages(t *testing.T) {
	named := regexp.MustCompile(`go test .*?\./([a-z0-9/]+)`).FindAllStringSubmatch(readFile(t, "CONTRIBUTING.md"), -1)
	require.NotEmpty(t, named)
	for _, match := range named {
		require.DirExists(t, match[1])
	}
}

func TestDependencies_AreAllDocumented(t *testing.T) {
	reasons := readFile(t, "docs/reference/dependencies.md")
	for _, f := range sourceFiles(t) {
		for _, imported := range f.imports {
			first, _, _ := strings.Cut(imported, "/")
			if !strings.Contains(first, ".") || imported == module || strings.HasPrefix(imported, module+"/") {
				continue
			}
			known := slices.ContainsFunc(prefixes(imported), func(m string) bool {
				return strings.Contains(reasons, "`"+m+"`")
			})
			require.True(t, known, "%s imports %s, and docs/reference/dependencies.md does not say why", f.path, imported)
		}
	}
}

func TestProtocolDoc_ListsIdentifiersInCode(t *testing.T) {
	protocol := readFile(t, "docs/reference/protocol.md")
	protocolIDs := regexp.MustCompile(`"(/muster/[a-z-]+/[0-9]+)`)
	signed := regexp.MustCompile(`= "(muster (?:fact|genesis|propose|enrol)[a-z0-9 ]*)"`)
	keys := regexp.MustCompile(`(?m)^(?:\t|const )(?:Key|Prefix)[A-Z][A-Za-z]* += "([a-z]+/?)"`)
	seen := 0
	for _, f := range sourceFiles(t) {
		if f.isTest || !strings.HasPrefix(f.dir, "p2p") && f.dir != "roles" {
			continue
		}
		text := readFile(t, f.path)
		for _, pattern := range []*regexp.Regexp{protocolIDs, signed, keys} {
			for _, match := range pattern.FindAllStringSubmatch(text, -1) {
				seen++
				require.Contains(t, protocol, "`"+match[1], "%s, in %s", match[1], f.path)
			}
		}
	}
	require.Greater(t, seen, 20)
}

func TestProtocolDoc_NamesExistingVectorsAndFuzzTargets(t *testing.T) {
	protocol := readFile(t, "docs/reference/protocol.md")
	for _, match := range regexp.MustCompile("`((?:p2p|node|roles)/[^`]*)`").FindAllStringSubmatch(protocol, -1) {
		found, err := filepath.Glob(match[1])
		require.NoError(t, err)
		require.NotEmpty(t, found, "%s is named by docs/reference/protocol.md", match[1])
	}
	var tests strings.Builder
	for _, f := range sourceFiles(t) {
		if f.isTest {
			tests.WriteString(readFile(t, f.path))
		}
	}
	for _, target := range regexp.MustCompile("`(Fuzz[A-Za-z]+)`").FindAllStringSubmatch(protocol, -1) {
		require.Contains(t, tests.String(), "func "+target[1]+"(")
	}
}

// TestThreatModel_CitesTestForEveryGuarantee checks that each guarantee has a footnote that names existing tests. A
// guarantee is a paragraph with "cannot", "refuse" or "at most".
func TestThreatModel_CitesTestForEveryGuarantee(t *testing.T) {
	text := readFile(t, "docs/explanation/threat-model.md")
	requireTests(t, "docs/explanation", text)
	begins := regexp.MustCompile(`(?m)^(?:- |\||#|\[\^|$)`).FindAllStringIndex(text, -1)
	promise := regexp.MustCompile(`(?i)\b(?:cannot|refuse[sd]?|at most)\b`)
	note := regexp.MustCompile(`\[\^[a-z-]+\]`)
	held, used := map[string]bool{}, map[string]bool{}
	for i, begin := range begins {
		end := len(text)
		if i+1 < len(begins) {
			end = begins[i+1][0]
		}
		paragraph := text[begin[0]:end]
		notes := note.FindAllString(paragraph, -1)
		if strings.HasPrefix(paragraph, "[^") {
			require.Contains(t, paragraph, "`", "a footnote names tests")
			held[notes[0]] = true
			continue
		}
		assert.False(t, promise.MatchString(paragraph) && notes == nil,
			"which test holds this? Name it in a footnote, or write it, or promise less:\n%s", paragraph)
		for _, name := range notes {
			used[name] = true
		}
	}
	require.Equal(t, held, used, "footnotes that are used, and those that there are")
}

// requireTests checks that every test named in text, a document in dir, exists in the file or directory that the next
// link points to.
func requireTests(t *testing.T, dir, text string) {
	t.Helper()
	tests := map[string][]string{} // by file and by directory
	for _, f := range sourceFiles(t) {
		if f.isTest {
			for _, d := range f.parse(t).Decls {
				if fn, ok := d.(*ast.FuncDecl); ok {
					for _, location := range []string{f.path, filepath.Dir(f.path)} {
						tests[location] = append(tests[location], fn.Name.Name)
					}
				}
			}
		}
	}
	mention := regexp.MustCompile("`((?:Test|Benchmark|Fuzz)\\w+)`|\\]\\(([^)#]+)\\)")
	var names []string
	for _, found := range mention.FindAllStringSubmatch(text, -1) {
		if found[1] != "" {
			names = append(names, found[1])
			continue
		}
		location := resolveLink(dir, found[2])
		_, err := os.Stat(location)
		require.NoError(t, err)
		if filepath.Ext(location) != ".md" {
			require.Subset(t, tests[location], names, location)
			names = nil
		}
	}
	require.Empty(t, names, "no link says where they are")
}

func documents(t *testing.T) []string {
	t.Helper()
	var files []string
	for _, pattern := range []string{"*.md", "docs/*.md", "docs/*/*.md", "e2e/*.md"} {
		matches, err := filepath.Glob(pattern)
		require.NoError(t, err)
		files = append(files, matches...)
	}
	return files
}

func readFile(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(name)
	require.NoError(t, err)
	return string(text)
}

// prefixes returns an import path and its parents, one of which is the module path.
func prefixes(imported string) []string {
	all := []string{imported}
	for {
		i := strings.LastIndexByte(imported, '/')
		if i < 0 {
			return all
		}
		imported = imported[:i]
		all = append(all, imported)
	}
}
