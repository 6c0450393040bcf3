package main

import (
	"go/ast"
	"go/doc"
	"go/doc/comment"
	"go/parser"
	"go/token"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"
)

// This test detects a renamed scenario immediately, rather than hours into a run on a real K3s.
func TestPlan_NamesExistingTests(t *testing.T) {
	sources := map[string]string{}
	for _, planned := range plan {
		if planned.name == demo {
			continue
		}
		if sources[planned.pkg] == "" {
			files, err := filepath.Glob(filepath.Join("../..", planned.pkg, "*_test.go"))
			require.NoError(t, err)
			for _, file := range files {
				sources[planned.pkg] += readFile(t, file)
			}
		}
		exists := strings.Contains(sources[planned.pkg], "\nfunc "+planned.name+"(")
		assert.True(t, exists, "%s has no %s", planned.pkg, planned.name)
	}
}

var (
	conformanceCheck = regexp.MustCompile(`(?:c\.check|c\.knownGap|t\.Run)\("(\w+)"`)
	testList         = regexp.MustCompile(`Test:\s+(\w+(?:,\s+\w+)*)\.`)
)

func TestPlan_CoversEveryAssumption(t *testing.T) {
	var planned []string
	for _, p := range plan {
		planned = append(planned, p.name)
	}
	require.Subset(t, planned, []string{"TestK3sConformance_CommandLine", "TestLongK3sConformance_Cluster"})
	for _, check := range conformanceCheck.FindAllStringSubmatch(readFile(t, "../site/k3s_test.go"), -1) {
		planned = append(planned, check[1])
	}
	assumptions := readAssumptions(t)
	require.Greater(t, len(assumptions), 40)
	for _, text := range assumptions {
		list := testList.FindStringSubmatch(text)
		if !assert.NotNil(t, list, "this item of package upstream lacks `Test: NAME.`:\n%s", text) {
			continue
		}
		for name := range strings.SplitSeq(list[1], ",") {
			name = strings.TrimSpace(name)
			assert.True(t, slices.Contains(planned, name), "%s is neither a conformance check nor in the plan", name)
		}
	}
}

// readAssumptions returns the comments of package upstream's exported declarations, and the items under "Behaviours" in
// its package comment.
func readAssumptions(t *testing.T) (texts []string) {
	paths, err := filepath.Glob("../../k3s/upstream/*.go")
	require.NoError(t, err)
	positions := token.NewFileSet()
	var files []*ast.File
	for _, path := range paths {
		file, err := parser.ParseFile(positions, path, nil, parser.ParseComments)
		require.NoError(t, err)
		files = append(files, file)
	}
	pkg, err := doc.NewFromFiles(positions, files, "upstream")
	require.NoError(t, err)
	for _, value := range slices.Concat(pkg.Consts, pkg.Vars) {
		texts = append(texts, value.Names[0]+": "+value.Doc)
	}
	for _, function := range pkg.Funcs {
		texts = append(texts, function.Name+": "+function.Doc)
	}
	for _, kind := range pkg.Types {
		texts = append(texts, kind.Name+": "+kind.Doc)
	}
	_, behaviours, found := strings.Cut(pkg.Doc, "# Behaviours\n")
	require.True(t, found)
	for _, block := range pkg.Parser().Parse(behaviours).Content {
		if list, ok := block.(*comment.List); ok {
			for _, item := range list.Items {
				texts = append(texts, string(pkg.Printer().Text(&comment.Doc{Content: item.Content})))
			}
		}
	}
	return texts
}

func TestReleaseWorkflow_RequiresFullRun(t *testing.T) {
	type step struct{ Run string }
	var workflow struct {
		Jobs map[string]struct {
			Needs any
			Steps []step
		}
	}
	require.NoError(t, yaml.Unmarshal([]byte(readFile(t, "../../.github/workflows/ci.yml")), &workflow))
	require.Contains(t, workflow.Jobs["build"].Needs, "k3s")
	require.Contains(t, workflow.Jobs["k3s"].Steps, step{"make e2e-k3s"})
	require.Contains(t, workflow.Jobs["k3s"].Needs, "pins", "a check of one second comes before hours of tests")
	require.Contains(t, workflow.Jobs["pins"].Steps, step{"deploy/release/pin --check"})
}
