package repo

import (
	"go/ast"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/muster-edge/muster/api/condition"
)

// conditionCode returns X for the expression condition.X.
func conditionCode(expr ast.Expr) (condition.Code, bool) {
	selector, ok := expr.(*ast.SelectorExpr)
	if !ok {
		return "", false
	}
	pkg, ok := selector.X.(*ast.Ident)
	return condition.Code(selector.Sel.Name), ok && pkg.Name == "condition"
}

// argNames returns the sorted names in a call of Code.New.
func argNames(call *ast.CallExpr) (names []string) {
	for pair := range slices.Chunk(call.Args, 2) {
		if name, ok := pair[0].(*ast.BasicLit); ok && len(pair) == 2 {
			names = append(names, strings.Trim(name.Value, `"`))
		} else {
			names = append(names, "(not a literal name with a value)")
		}
	}
	slices.Sort(names)
	return names
}

// The compiler cannot check the arguments of Code.New, so this test does. It relies on each code's variable being named
// like the code.
func TestConditions_AreRaisedWithTheirArguments(t *testing.T) {
	want := map[condition.Code][]string{}
	for _, d := range condition.Definitions() {
		want[d.Code] = d.ArgNames()
	}
	raised := map[condition.Code]bool{}
	for _, f := range sourceFiles(t) {
		if f.isTest || !slices.Contains(f.imports, module+"/api/condition") {
			continue
		}
		// Tests must pass the right arguments too, but a code that only tests raise still counts as unused.
		isTestSupport := strings.HasPrefix(f.dir, "e2e/") || strings.HasSuffix(f.dir, "test")
		ast.Inspect(f.parse(t), func(n ast.Node) bool {
			call, ok := n.(*ast.CallExpr)
			if !ok {
				return true
			}
			method, ok := call.Fun.(*ast.SelectorExpr)
			if !ok || method.Sel.Name != "New" {
				return true
			}
			if code, ok := conditionCode(method.X); ok {
				raised[code] = raised[code] || !isTestSupport
				assert.Contains(t, want, code, f.path)
				assert.Equal(t, want[code], argNames(call), "%s: arguments of %s", f.path, code)
			}
			return true
		})
	}
	for code := range want {
		assert.True(t, raised[code], "condition %s is defined but never raised", code)
	}
}

// Reasons have no anchor in the reference, so TestDocs_LinksResolve would not notice that one was renamed.
func TestDocs_LinkConditionsToTheirType(t *testing.T) {
	link := regexp.MustCompile("\\[`(\\w+)`\\]\\([^)]*conditions\\.md#(\\w+)\\)")
	for _, file := range documents(t) {
		for _, match := range link.FindAllStringSubmatch(readFile(t, file), -1) {
			name, anchor := match[1], match[2]
			typeOrReason := condition.Condition{Type: condition.Type(name), Code: condition.Code(name)}
			assert.Equal(t, strings.ToLower(string(typeOrReason.Report(nil).Type)), anchor, "%s: %s", file, match[0])
		}
	}
}
