package repo

import (
	"go/ast"
	"go/token"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// A layerRule limits which of the module's packages the packages in from may import. A pattern names a directory and
// everything below it, or only that package if it ends in "!". Packages within one pattern of from may import each
// other. Test files are exempt.
type layerRule struct {
	name   string
	from   []string
	only   []string // if set, no other package may be imported
	never  []string
	except []string // may be imported in spite of never
}

// helpers are the leaf packages that every layer may import.
var helpers = []string{"internal", "api/condition", "k3s/flags", "k3s/skew", "k3s/upstream"}

// laptop are the packages that reach a site from a user's computer.
var laptop = []string{"fleet", "client", "cli/webui"}

// portable are the other packages that they may import.
var portable = []string{"api", "roles", "p2p", "config!", "config/stagespec", "config/tree"}

// plumbing are the packages of the CLI that implement no command.
var plumbing = []string{"cli/cmdutil", "cli/fanout", "cli/fleetutil", "cli/machine"}

// layerRules are the import directions of docs/explanation/architecture.md.
var layerRules = []layerRule{
	{name: "internal holds only leaves", from: []string{"internal"}, only: []string{"internal"}},
	{name: "helpers import only helpers", from: helpers, only: helpers},
	{name: "the planners, the data plane and the OS code stand alone", from: []string{"roles", "vpn", "upgrade"}, only: helpers},
	{name: "the mesh and the API know only the ledger's records", from: []string{"p2p", "api"}, only: with(helpers, "roles")},
	{name: "the mesh calls no planner", from: []string{"p2p"}, never: []string{"roles/planner"}},
	{name: "the K3s driver does not know the site", from: []string{"k3s"}, only: with(helpers, "p2p/witness")},
	{name: "cloud-config does not know the agent", from: []string{"config"}, only: with(helpers, "p2p/address", "p2p/witness", "roles!", "roles/rollout")},
	{name: "the site's libraries do not know bundles", from: []string{"p2p", "roles", "vpn", "upgrade", "k3s", "config"}, never: []string{"bundle"}},
	{name: "the lab runs any release without reading it", from: []string{"lab"}, never: []string{"bundle"}},
	{name: "bundles know only images and Kubernetes", from: []string{"bundle"}, only: with(helpers, "upgrade/image", "k3s")},
	{name: "the laptop client builds on every OS", from: laptop, only: with(helpers, slices.Concat(laptop, portable)...)},
	{name: "one site needs no fleet", from: []string{"client"}, never: []string{"fleet", "cli"}},
	{name: "the fleet does not know its commands", from: []string{"fleet"}, never: []string{"cli"}},
	{name: "what commands share is below them", from: plumbing, never: []string{"cli"}, except: plumbing},
	{name: "the snapshot is below the controllers", from: []string{"node/site"}, only: with(helpers, "api", "roles", "p2p")},
	{name: "controllers are below the agent and its servers", from: []string{"node/controller"}, never: []string{"node!", "node/server"}},
	{name: "the agent never calls the CLI", from: []string{"node"}, never: []string{"cli", "deploy", "lab", "e2e", "hack"}},
	{name: "provisioning does not run the agent", from: []string{"deploy", "lab"}, never: []string{"node!", "node/controller", "node/server", "cli", "e2e", "hack"}},
	{name: "provisioning does not need the lab", from: []string{"deploy"}, never: []string{"lab"}},
	{name: "the CLI does not import tests", from: []string{"cli"}, never: []string{"e2e", "hack"}},
	{name: "main packages import only their entry point", from: []string{"cmd"}, only: []string{"cli", "upgrade/boot"}},
}

func with(patterns []string, more ...string) []string { return slices.Concat(patterns, more) }

// match returns the first pattern that covers the package in dir.
func match(patterns []string, dir string) (string, bool) {
	for _, pattern := range patterns {
		if pattern == dir+"!" || strings.HasPrefix(dir+"/", pattern+"/") {
			return pattern, true
		}
	}
	return "", false
}

// allows reports whether the package in dir may import the package in imported.
func (r layerRule) allows(dir, imported string) bool {
	layer, applies := match(r.from, dir)
	if _, same := match([]string{layer}, imported); !applies || same {
		return true
	}
	if _, forbidden := match(r.never, imported); forbidden {
		_, isException := match(r.except, imported)
		return isException
	}
	_, listed := match(r.only, imported)
	return listed || r.only == nil
}

func TestLayers_ImportsFollowTheRules(t *testing.T) {
	for _, f := range sourceFiles(t) {
		for _, imported := range f.imports {
			dir, internal := strings.CutPrefix(imported, module+"/")
			if !internal || f.isTest {
				continue
			}
			for _, rule := range layerRules {
				if !rule.allows(f.dir, dir) {
					t.Errorf("%s must not import %s: %s", f.path, dir, rule.name)
				}
			}
		}
	}
}

// Unlike a layerRule, this also covers a directory that is added later.
func TestLayers_OnlyTheCLIImportsTheFleet(t *testing.T) {
	for _, f := range sourceFiles(t) {
		if _, mayImport := match([]string{"cli", "fleet", "e2e"}, f.dir); mayImport || f.isTest {
			continue
		}
		for _, imported := range f.imports {
			_, isFleet := match([]string{module + "/fleet"}, imported)
			assert.False(t, isFleet, "%s must not import %s", f.path, imported)
		}
	}
}

// planners are the packages that must be pure: no I/O, clock, goroutines or randomness.
var planners = []string{"roles", "roles/planner", "roles/rollout", "roles/vip", "api/condition", "k3s/skew"}

// plannerImports are the packages that a planner may import, besides other planners.
var plannerImports = []string{
	"bytes", "cmp", "crypto/sha256", "encoding/binary", "encoding/hex", "encoding/json", "errors", "fmt", "iter", "log/slog", "maps",
	"math", "net/netip", "reflect", "regexp", "slices", "sort", "strconv", "strings", "time", "time/tzdata",
	"unicode", "unicode/utf8", module + "/internal/backoff",
}

func TestPlanners_ArePure(t *testing.T) {
	for _, f := range sourceFiles(t) {
		if !slices.Contains(planners, f.dir) || f.isTest {
			continue
		}
		for _, imported := range f.imports {
			internal := strings.TrimPrefix(imported, module+"/")
			if !slices.Contains(plannerImports, imported) && !slices.Contains(planners, internal) {
				t.Errorf("%s: a planner must not import %s", f.path, imported)
			}
		}
		ast.Inspect(f.parse(t), func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.GoStmt:
				t.Errorf("%s: a planner starts no goroutine", f.path)
			case *ast.SelectorExpr:
				if pkg, ok := n.X.(*ast.Ident); ok && pkg.Name == "time" && slices.Contains(clockFuncs, n.Sel.Name) {
					t.Errorf("%s: a planner has no clock: time.%s", f.path, n.Sel.Name)
				}
				if pkg, ok := n.X.(*ast.Ident); ok && pkg.Name == "backoff" && n.Sel.Name == "Jitter" {
					t.Errorf("%s: a planner has no randomness: backoff.Jitter", f.path)
				}
			}
			return true
		})
	}
}

// clockFuncs are the functions of package time that read or wait for the clock.
var clockFuncs = []string{"Now", "Since", "Until", "Sleep", "After", "AfterFunc", "Tick", "NewTimer", "NewTicker"}

func TestLayers_MainPackagesDeclareOnlyMain(t *testing.T) {
	for _, f := range sourceFiles(t) {
		if !strings.HasPrefix(f.dir, "cmd/") || f.isTest {
			continue
		}
		for _, decl := range f.parse(t).Decls {
			switch decl := decl.(type) {
			case *ast.FuncDecl:
				assert.Equal(t, "main", decl.Name.Name, f.path)
			case *ast.GenDecl:
				assert.Equal(t, token.IMPORT, decl.Tok, f.path)
			}
		}
	}
}
