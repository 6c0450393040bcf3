package repo

import (
	"go/ast"
	"go/token"
	"go/types"
	"strings"
	"testing"
)

// maxOperands is how many operands a boolean expression may have before parts of it need names.
const maxOperands = 3

// logical returns the node if it is an && or || expression.
func logical(n ast.Node) (*ast.BinaryExpr, bool) {
	expr, ok := n.(*ast.BinaryExpr)
	return expr, ok && (expr.Op == token.LAND || expr.Op == token.LOR)
}

func countOperands(expr ast.Expr) int {
	switch expr := expr.(type) {
	case *ast.ParenExpr:
		return countOperands(expr.X)
	case *ast.UnaryExpr:
		return countOperands(expr.X)
	}
	if expr, ok := logical(expr); ok {
		return countOperands(expr.X) + countOperands(expr.Y)
	}
	return 1
}

// golangci-lint has no linter for these two rules.
func TestStyle_CompoundConditionsAreNamedAndParenthesised(t *testing.T) {
	for _, f := range sourceFiles(t) {
		if f.isTest || strings.HasPrefix(f.dir, "e2e/") {
			continue
		}
		ast.Inspect(f.parse(t), func(n ast.Node) bool {
			expr, ok := logical(n)
			if !ok {
				return true
			}
			if countOperands(expr) > maxOperands {
				t.Errorf("%s: name a part of %s", f.path, types.ExprString(expr))
			}
			for _, side := range []ast.Expr{expr.X, expr.Y} {
				if inner, ok := logical(side); ok && inner.Op != expr.Op {
					t.Errorf("%s: parenthesise %s", f.path, types.ExprString(inner))
				}
			}
			return true
		})
	}
}
