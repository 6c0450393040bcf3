package node

import (
	"cmp"
	"flag"
	"fmt"
	"go/ast"
	"go/doc"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"os"
	"path"
	"path/filepath"
	"reflect"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/controller"
)

var update = flag.Bool("update", false, "rewrite docs/reference/controllers.md")

const (
	controllersHeader = `# Controllers

<!-- Generated from node/controllers.go and the reconcilers' source by "make docs". Do not edit. -->

The agent is a set of [controllers](../explanation/architecture.md#controllers). Each runs when one of its inputs
changes, and once per period. While it waits for something, it can ask to run sooner.

| Name | Area | Runs on | Period | Description |
|---|---|---|---|---|
`
	diagramHeader = `
## What each area reads and writes

An area is a Go package. It reads parts of the snapshot (◄──), and writes ledger records and this node's facts (──►).
The last line of an area names those that it calls directly. The
[architecture](../explanation/architecture.md#other-paths) says why. Effects on the machine and on Kubernetes are not shown.

`
	nodePackage = "github.com/muster-edge/muster/node"
)

// The arrows of the diagram, in the order in which it prints them.
const (
	readsSnapshot = "◄── snapshot"
	readsRecords  = "◄── records "
	writesRecords = "──► records "
	writesFacts   = "──► facts   "
	callsAreas    = "··► calls   "
)

// area is what the source of a package shows about it.
type area struct {
	comments map[string]string // by the name of the type or function
	arrows   map[string][]string
}

func (a area) add(arrow, name string) { a.arrows[arrow] = append(a.arrows[arrow], name) }

func parseArea(t *testing.T, importPath string) area {
	a := area{comments: map[string]string{}, arrows: map[string][]string{}}
	names, err := filepath.Glob("." + strings.TrimPrefix(importPath, nodePackage) + "/*.go")
	require.NoError(t, err)
	for _, name := range slices.DeleteFunc(names, func(n string) bool { return strings.HasSuffix(n, "_test.go") }) {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ParseComments)
		require.NoError(t, err)
		for _, decl := range file.Decls {
			switch decl := decl.(type) {
			case *ast.GenDecl:
				if spec, isType := decl.Specs[0].(*ast.TypeSpec); isType {
					a.comments[spec.Name.Name] = decl.Doc.Text()
				}
			case *ast.FuncDecl:
				if decl.Recv == nil {
					a.comments[decl.Name.Name] = decl.Doc.Text()
				}
				a.scan(decl)
			}
		}
	}
	return a
}

var (
	recordKey = regexp.MustCompile(`^roles\.(?:Key(\w+)|Prefix(\w+)|(\w+)Key)$`)
	// snapshotParts gives one name to the fields and methods of a snapshot that show the same thing.
	snapshotParts = map[string]string{
		"State": "members and roles", "Input": "members and roles", "InputSince": "members and roles", "Others": "members and roles",
		"Rollout": "rollout", "RolloutState": "rollout", "Configuration": "configuration", "Settings": "settings",
		"Facts": "facts", "LiveFacts": "facts", "Offers": "facts", "NextImage": "facts",
		"Health": "liveness", "IsOnline": "liveness", "IsSuspect": "liveness", "Voters": "voters",
	}
)

// scan adds what a function reads and writes. A record counts as written if a function with a transaction names it.
func (a area) scan(f *ast.FuncDecl) {
	parameterTypes := map[string]string{}
	recordArrow := readsRecords
	var records []string
	for n := range ast.Preorder(f) {
		switch n := n.(type) {
		case *ast.Field:
			for _, name := range n.Names {
				parameterTypes[name.Name] = types.ExprString(n.Type)
			}
		case *ast.AssignStmt:
			for _, target := range n.Lhs {
				if root, field, _ := strings.Cut(types.ExprString(target), "."); field != "" && parameterTypes[root] == "*site.Facts" {
					a.add(writesFacts, field)
				}
			}
		case *ast.SelectorExpr:
			text := types.ExprString(n)
			switch {
			case recordKey.MatchString(text):
				records = append(records, recordKey.ReplaceAllString(text, "$1$2$3"))
			case text == "decisions.Txn", text == "site.Commit", n.Sel.Name == "Propose":
				recordArrow = writesRecords
			case text == "site.Transaction":
				a.add(writesRecords, "the role planner's")
			case n.Sel.Name == "CommitRollout":
				a.add(writesRecords, "Rollout")
			case parameterTypes[types.ExprString(n.X)] == "*site.Snapshot" && snapshotParts[n.Sel.Name] != "":
				a.add(readsSnapshot, snapshotParts[n.Sel.Name])
			}
		}
	}
	for _, record := range records {
		a.add(recordArrow, record)
	}
}

// dereference returns the value behind any pointers and interfaces. It is invalid if one of them is nil.
func dereference(v reflect.Value) reflect.Value {
	for v.Kind() == reflect.Pointer || v.Kind() == reflect.Interface {
		v = v.Elem()
	}
	return v
}

// definitionOf returns the package and the name of a reconciler's type or function, and the struct of its dependencies.
func definitionOf(r controller.Reconciler) (importPath, name string, dependencies reflect.Value) {
	v := dereference(reflect.ValueOf(r))
	if v.Type().PkgPath() == reflect.TypeFor[controller.Env]().PkgPath() { // controller.Func or controller.PerTerm
		if f := v.Field(0); f.Kind() == reflect.Func {
			symbol := runtime.FuncForPC(f.Pointer()).Name()
			dot := strings.LastIndex(symbol, ".")
			return symbol[:dot], symbol[dot+1:], v
		}
		v = v.Field(0)
	}
	return v.Type().PkgPath(), v.Type().Name(), v
}

func (a area) draw(page *strings.Builder, name string) {
	const width = 110
	for _, arrow := range []string{readsSnapshot, readsRecords, writesRecords, writesFacts, callsAreas} {
		if len(a.arrows[arrow]) == 0 {
			continue
		}
		line := fmt.Sprintf("%-14s%s ", name, arrow)
		for _, item := range slices.Compact(slices.Sorted(slices.Values(a.arrows[arrow]))) {
			if len(line)+len(item) > width {
				fmt.Fprintln(page, line)
				line = strings.Repeat(" ", 27)
			}
			line += " " + item + ","
		}
		fmt.Fprintln(page, strings.TrimSuffix(line, ","))
		name = ""
	}
}

func TestDocument_ListsAllControllers(t *testing.T) {
	t.Parallel()
	agent := stoppedMember(t)
	var page strings.Builder
	page.WriteString(controllersHeader)
	areas, names := map[string]area{}, map[string]bool{}
	list := func(defaultScope string, controllers ...controller.Controller) {
		for _, c := range controllers {
			assert.False(t, names[c.Name], "two controllers are named %s", c.Name)
			assert.Regexp(t, `^[a-z0-9]+(-[a-z0-9]+)*$`, c.Name)
			names[c.Name] = true

			importPath, name, dependencies := definitionOf(c.Reconciler)
			areaName := path.Base(importPath)
			if areas[areaName].comments == nil {
				areas[areaName] = parseArea(t, importPath)
			}
			for _, field := range dependencies.Fields() {
				if v := dereference(field); v.IsValid() && path.Dir(v.Type().PkgPath()) == nodePackage+"/controller" {
					if callee := path.Base(v.Type().PkgPath()); callee != areaName {
						areas[areaName].add(callsAreas, callee)
					}
				}
			}
			sentence, isDocumented := strings.CutPrefix(new(doc.Package).Synopsis(areas[areaName].comments[name]), name+" ")
			require.True(t, isDocumented, "%s.%s needs a doc comment that begins with its name", areaName, name)
			fmt.Fprintf(&page, "| `%s` | %s | %s | %g s | %s |\n", c.Name, areaName, cmp.Or(c.Scope.Name, defaultScope),
				cmp.Or(c.Period, controller.DefaultPeriod).Seconds(), strings.ToUpper(sentence[:1])+sentence[1:])
		}
	}
	list("machines without a site", new(joiner).controller())
	list("every machine", agent.machineControllers()...)
	list("every node", agent.member.Load().controllers()...)

	page.WriteString(diagramHeader + "```text\n")
	for _, name := range slices.Sorted(maps.Keys(areas)) {
		areas[name].draw(&page, name)
	}
	page.WriteString("```\n")

	const file = "../docs/reference/controllers.md"
	if *update {
		require.NoError(t, os.WriteFile(file, []byte(page.String()), 0o644))
	}
	stored, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Equal(t, page.String(), string(stored), `run "make docs"`)
}
