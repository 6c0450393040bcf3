package repo

import (
	"bytes"
	"cmp"
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
)

// listedPackage is an object in the output of `go list -json`.
type listedPackage struct {
	ImportPath, Dir                  string
	Standard                         bool
	GoFiles, IgnoredGoFiles, Imports []string
	ImportMap                        map[string]string
}

// dependsOnPlatform reports whether the package's functions may compile for one operating system, but not for another.
func (p listedPackage) dependsOnPlatform() bool {
	usesSystem := slices.ContainsFunc(p.Imports, func(path string) bool {
		return path == "syscall" || strings.HasPrefix(path, "golang.org/x/sys/")
	})
	return strings.HasPrefix(p.ImportPath, module) || len(p.IgnoredGoFiles) > 0 || usesSystem
}

type importerFunc func(path string) *types.Package

func (f importerFunc) Import(path string) (*types.Package, error) { return f(path), nil }

// Type-checking takes seconds, whereas compiling all dependencies for two more platforms takes minutes.
func TestCLI_TypeChecksForLaptops(t *testing.T) {
	systemtest.Slow(t)
	sourceFiles(t) // lets the test cache see new files
	for goos, goarch := range map[string]string{"darwin": "arm64", "windows": "amd64"} {
		t.Run(goos, func(t *testing.T) {
			list := exec.CommandContext(t.Context(), "go", "list", "-deps",
				"-json=ImportPath,Dir,Standard,GoFiles,IgnoredGoFiles,Imports,ImportMap", "./cmd/muster")
			list.Env = append(list.Environ(), "GOOS="+goos, "GOARCH="+goarch, "CGO_ENABLED=0")
			list.Stderr = t.Output()
			out, err := list.Output()
			require.NoError(t, err)

			files := token.NewFileSet()
			checked := map[string]*types.Package{"unsafe": types.Unsafe}
			for packages := json.NewDecoder(bytes.NewReader(out)); packages.More(); { // dependencies come first
				var p listedPackage
				require.NoError(t, packages.Decode(&p))
				if checked[p.ImportPath] == nil {
					checked[p.ImportPath] = typeCheck(t, files, p, checked)
				}
			}
			require.NotNil(t, checked[module+"/config"])
		})
	}
}

func typeCheck(t *testing.T, files *token.FileSet, p listedPackage, checked map[string]*types.Package) *types.Package {
	var parsed []*ast.File
	for _, name := range p.GoFiles {
		file, err := parser.ParseFile(files, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
		require.NoError(t, err)
		parsed = append(parsed, file)
	}
	checker := types.Config{
		IgnoreFuncBodies: p.Standard || !p.dependsOnPlatform(),
		Importer:         importerFunc(func(path string) *types.Package { return checked[cmp.Or(p.ImportMap[path], path)] }),
	}
	result, err := checker.Check(p.ImportPath, files, parsed, nil)
	require.NoError(t, err)
	return result
}
