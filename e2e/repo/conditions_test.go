package repo

import (
	"go/ast"
	"go/types"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles/rollout"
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

// argNames returns the sorted names among the arguments of a condition.
func argNames(args []ast.Expr) (names []string) {
	for pair := range slices.Chunk(args, 2) {
		if name, ok := pair[0].(*ast.BasicLit); ok && len(pair) == 2 {
			names = append(names, strings.Trim(name.Value, `"`))
		} else {
			names = append(names, "(not a literal name with a value)")
		}
	}
	slices.Sort(names)
	return names
}

// literalText returns the value of a string literal, or of a sum of them.
func literalText(t *testing.T, expr ast.Expr) string {
	t.Helper()
	if sum, ok := expr.(*ast.BinaryExpr); ok {
		return literalText(t, sum.X) + literalText(t, sum.Y)
	}
	text, err := strconv.Unquote(types.ExprString(expr))
	assert.NoError(t, err, "the message %s is not a literal", types.ExprString(expr))
	return text
}

// checkInline checks a call of Type.Pending or Type.Warning, and returns its message.
func checkInline(t *testing.T, path string, call *ast.CallExpr) string {
	t.Helper()
	message := literalText(t, call.Args[0])
	assert.Regexp(t, "^[^`]*[.}]$", message, "%s: write full sentences; a command needs a definition with a remedy", path)
	assert.LessOrEqual(t, len(message), rollout.MaxReasonLength/2, "%s: facts would truncate %q", path, message)
	assert.Equal(t, condition.Definition{Message: message}.ArgNames(), argNames(call.Args[1:]), "%s: %s", path, message)
	return message
}

// The compiler cannot check a condition's arguments, so this test does. It relies on each code's variable being named
// like the code.
func TestConditions_AreRaisedWithTheirArguments(t *testing.T) {
	want := map[condition.Code][]string{}
	usedTypes := map[condition.Type]bool{condition.TypeUnknown: true}
	messages := map[string]bool{}
	for _, d := range condition.Definitions() {
		usedTypes[d.Type] = true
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
			if !ok {
				return true
			}
			code, ok := conditionCode(method.X)
			if ok && !isTestSupport && slices.Contains([]string{"Pending", "Warning"}, method.Sel.Name) {
				message := checkInline(t, f.path, call)
				assert.False(t, messages[message], "%s: %q is raised twice, so define it", f.path, message)
				messages[message] = true
				usedTypes[condition.Type(strings.TrimPrefix(string(code), "Type"))] = true
			}
			if ok && method.Sel.Name == "New" {
				raised[code] = raised[code] || !isTestSupport
				assert.Contains(t, want, code, f.path)
				assert.Equal(t, want[code], argNames(call.Args), "%s: arguments of %s", f.path, code)
			}
			return true
		})
	}
	for _, name := range condition.Types() {
		assert.True(t, usedTypes[name], "no condition has the type %s", name)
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
