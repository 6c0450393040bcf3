package repo

import (
	"errors"
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const module = "github.com/muster-edge/muster"

// TestMain runs the tests in the repository's root, to which all paths are relative.
func TestMain(m *testing.M) {
	// Go's test cache would miss the change of directory, look for the tests' inputs in e2e/repo, and report a stale
	// pass. Without a log of the inputs, it does not store the result.
	flag.Parse()
	if err := errors.Join(flag.Set("test.testlogfile", ""), os.Chdir("../..")); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

// sourceFile is a Go file of this module, with its imports.
type sourceFile struct {
	path    string // relative to the root, with slashes
	dir     string
	isTest  bool
	imports []string
}

func (f sourceFile) parse(t *testing.T) *ast.File {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), filepath.FromSlash(f.path), nil, parser.SkipObjectResolution)
	require.NoError(t, err)
	return file
}

// sourceFiles returns all Go files of this module, excluding nested modules.
func sourceFiles(t *testing.T) []sourceFile {
	t.Helper()
	var all []sourceFile
	err := filepath.WalkDir(".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && name != "." && isSkippedDir(name, d.Name()):
			return fs.SkipDir
		case d.IsDir() || !strings.HasSuffix(name, ".go"):
			return nil
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ImportsOnly)
		if err != nil {
			return err
		}
		f := sourceFile{path: filepath.ToSlash(name), isTest: strings.HasSuffix(name, "_test.go")}
		f.dir = path.Dir(f.path)
		for _, spec := range file.Imports {
			imported, err := strconv.Unquote(spec.Path.Value)
			if err != nil {
				return err
			}
			f.imports = append(f.imports, imported)
		}
		all = append(all, f)
		return nil
	})
	require.NoError(t, err)
	require.NotEmpty(t, all)
	return all
}

func isSkippedDir(name, base string) bool {
	if strings.HasPrefix(base, ".") || base == "testdata" {
		return true
	}
	own, err := filepath.Glob(filepath.Join(name, "go.mod"))
	return err == nil && len(own) > 0
}
