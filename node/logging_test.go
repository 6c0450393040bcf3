package node

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// knownLogFields lists every field of the agent's log. A field has the same name everywhere, so that the logs of a site
// can be searched together. No field may hold a secret (a token, a key, a kubeconfig) or a URL with one, because
// `muster support` shares these lines.
var knownLogFields = map[string]string{
	"addr":           "where a peer is reached, as a multiaddr",
	"address":        "a mesh address, with the length of its network",
	"addresses":      "addresses of this machine",
	"attempt":        "number of consecutive attempts",
	"bytes":          "size of a file",
	"change":         "change to a voter",
	"code":           "code of a condition",
	"component":      "mesh component that logs: membership, founding …",
	"controller":     "name of a controller",
	"decision":       "the coordinator's decision, as muster logs events shows it",
	"device":         "kernel or user: where WireGuard runs",
	"dialled":        "whether this node made the connection",
	"digest":         "digest of a configuration's text",
	"endpoint":       "UDP address and port to which WireGuard sends",
	"entries":        "how many entries of the etcd WAL were marked as committed",
	"epoch":          "enrolment epoch: the number of token rotations",
	"error":          "an error's text",
	"founders":       "number of nodes that bootstrap a site",
	"from":           "where a packet came from",
	"image":          "id of an image, 64 hexadecimal digits",
	"interface":      "name of a network interface",
	"label":          "which gossip: founding, or site- with site and generation",
	"lease":          "kind of a restart lease",
	"macs":           "MAC addresses to which the identity of this node is bound",
	"masters":        "peer IDs of the masters",
	"member":         "ID of an etcd member",
	"mtu":            "bytes of the largest packet: of this machine's links, or to a peer, 0 where nothing but the device bounds it",
	"node":           "peer ID of this node",
	"object":         "kind, namespace and name of a Kubernetes object",
	"offset":         "how far the clock was moved",
	"op":             "operation requested from a witness",
	"operation":      "operation of the staging worker",
	"path":           "path of a file",
	"peer":           "peer ID of another node",
	"peers":          "how many peers",
	"phase":          "a phase, as in muster nodes -o json",
	"pid":            "ID of a process",
	"pod":            "namespace and name of a pod",
	"previous_phase": "the phase in which the agent last stopped",
	"processes":      "how many processes",
	"protocol":       "ID of a protocol between nodes",
	"reason":         "human-readable explanation",
	"release":        "namespace and name of a Helm release",
	"request":        "a user's request, as muster logs audit shows it",
	"retry":          "time until the next try",
	"role":           "a role: of a node in the site, or of a K3s process",
	"route":          "how packets reach a node: direct, relay, none",
	"server":         "address of a DNS or NTP server",
	"site":           "site ID",
	"snapshot":       "name of a snapshot of the cluster's datastore",
	"stage":          "name of a cloud-config stage",
	"step":           "name of a step of a stage",
	"stratum":        "NTP stratum that this node gives its own clock",
	"term":           "Raft's term",
	"timeout":        "how long a wait may last",
	"total":          "how often it happened so far",
	"version":        "version of a bundle",
	"volumes":        "where local volumes were moved to",
	"voter":          "server ID of a voter",
	"waited":         "time spent waiting",
	"warning":        "what is wrong with the configuration, with its source position",
}

// TestLogFields_MatchDictionary parses the log calls of every package.
func TestLogFields_MatchDictionary(t *testing.T) {
	used := map[string]string{}
	for _, root := range []string{
		"api", "bundle", "cli", "client", "config", "deploy", "fleet", "internal", "k3s", "lab", "node", "p2p", "roles",
		"upgrade", "vpn",
	} {
		err := filepath.WalkDir(filepath.Join("..", root), func(path string, _ fs.DirEntry, err error) error {
			if os.IsNotExist(err) ||
				err == nil && (!strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go")) {
				return nil
			}
			if err != nil {
				return err
			}
			return logFields(path, used)
		})
		require.NoError(t, err)
	}
	require.Greater(t, len(used), 10, "the calls are found")

	for name, path := range used {
		assert.Contains(t, knownLogFields, name, "the dictionary lacks a field that %s logs", path)
	}
	for name := range knownLogFields {
		require.Contains(t, used, name, "the dictionary has a field that nobody logs")
	}
}

// logFields adds the field names of every call like log.Info("text", "name",
// value) and log.With("name", value).
func logFields(path string, used map[string]string) error {
	file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
	if err != nil {
		return err
	}
	ast.Inspect(file, func(n ast.Node) bool {
		call, ok := n.(*ast.CallExpr)
		if !ok {
			return true
		}
		selector, ok := call.Fun.(*ast.SelectorExpr)
		if !ok || !isLogger(selector.X) {
			return true
		}
		first := map[string]int{"Debug": 1, "Info": 1, "Warn": 1, "Error": 1, "With": 0, "Log": 3}
		from, known := first[selector.Sel.Name]
		if !known {
			return true
		}
		for i := from; i+1 < len(call.Args); i += 2 {
			if arg, ok := call.Args[i].(*ast.BasicLit); ok {
				if name, err := strconv.Unquote(arg.Value); err == nil {
					used[name] = path
				}
			}
		}
		return true
	})
	return nil
}

// isLogger guesses from its name whether an expression is a *slog.Logger.
func isLogger(x ast.Expr) bool {
	switch x := x.(type) {
	case *ast.Ident:
		return strings.Contains(strings.ToLower(x.Name), "log")
	case *ast.SelectorExpr:
		return strings.Contains(strings.ToLower(x.Sel.Name), "log")
	}
	return false
}
