package fleet

import (
	"encoding/json"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/internal/redact"
)

// The paths that previews treat specially.
const (
	pathRelease     = "upgrade.release"
	pathValues      = "applications.values"
	pathUsers       = "p2p.users"
	pathSigningKeys = "cosign-key"
)

// publicPaths hold no secret, whatever their keys are called.
var publicPaths = []string{pathRelease, pathUsers, pathSigningKeys}

// leaf is a scalar, a null, a list or an empty map. The zero leaf is an absent value.
type leaf struct {
	*tree.Node
	keys []string // that lead to it
}

// leaves returns the leaves below root, by their dotted paths. root may be nil.
func leaves(root *tree.Node) map[string]leaf {
	all := map[string]leaf{}
	var visit func(prefix string, parent leaf)
	visit = func(prefix string, parent leaf) {
		for _, e := range parent.Entries {
			path := prefix + quoteUnless(plainKey, e.Key)
			child := leaf{e.Value, append(slices.Clip(parent.keys), e.Key)}
			if len(child.Entries) == 0 {
				all[path] = child
			}
			visit(path+".", child)
		}
	}
	if root != nil {
		visit("", leaf{Node: root})
	}
	return all
}

// Other keys and values are quoted, so that none can pose as another, or control the terminal.
var (
	plainKey   = regexp.MustCompile(`^[\w/-]+$`)
	plainValue = regexp.MustCompile(`^[\w/.:@=+-]+$`)
)

func quoteUnless(plain *regexp.Regexp, text string) string {
	if plain.MatchString(text) {
		return text
	}
	return strconv.Quote(text)
}

// format returns a value as one line. Values that differ have different texts.
func format(n *tree.Node) string {
	var parts []string
	switch n.Kind {
	case tree.Null:
		return "null"
	case tree.List:
		for _, item := range n.Items {
			parts = append(parts, format(item))
		}
		return "[" + strings.Join(parts, ", ") + "]"
	case tree.Map:
		for _, e := range n.Entries {
			parts = append(parts, quoteUnless(plainKey, e.Key)+": "+format(e.Value))
		}
		return "{" + strings.Join(parts, ", ") + "}"
	}
	if n.Tag == "!!binary" {
		return "!!binary " + strconv.Quote(n.Text)
	}
	if n.Tag == "!!str" && n.Style != 0 && needsQuotes.MatchString(n.Text) {
		return strconv.Quote(n.Text)
	}
	return quoteUnless(plainValue, n.Text)
}

// needsQuotes matches the strings that Helm might read as another type if they were not quoted.
var needsQuotes = regexp.MustCompile(`(?i)^(y|yes|n|no|on|off|true|false|null|[-+]?(\.inf|\.nan|[.\d][-+_.\da-fxo]*))$`)

// Values returns the site's settings by their dotted paths. A list is one value. After [Directory.Render] they include
// secrets, and after [Directory.Stored] their ciphertext.
func (s Desired) Values() map[string]string {
	values := map[string]string{}
	for path, l := range leaves(s.root) {
		values[path] = format(l.Node)
	}
	return values
}

func encryptedPaths(root *tree.Node) []string {
	all := leaves(root)
	maps.DeleteFunc(all, func(_ string, l leaf) bool { return !holdsEncrypted(l.Node) })
	return append([]string{}, slices.Sorted(maps.Keys(all))...)
}

func encryptedPathsComment(root *tree.Node) string {
	list, _ := json.Marshal(encryptedPaths(root)) // strings cannot fail
	return tree.EncryptedPathsPrefix + string(list) + "\n"
}

// parseApplied parses the text that a site has, and marks the values that were encrypted. If the text does not say, any
// value may have been.
func parseApplied(text string) (*tree.Node, error) {
	root, err := parseSource("the site's configuration", []byte(text))
	if err != nil {
		return nil, err
	}
	root = root.Sorted()
	_, rest, _ := strings.Cut(text, "\n"+tree.EncryptedPathsPrefix)
	list, _, _ := strings.Cut(rest, "\n")
	var paths []string
	isKnown := json.Unmarshal([]byte(list), &paths) == nil
	for path, l := range leaves(root) {
		wasEncrypted := slices.Contains(paths, path) || (!isKnown && !slices.Contains(publicPaths, path))
		for n := range l.All() {
			n.Encrypted = wasEncrypted && n.Kind == tree.Scalar
		}
	}
	return root, nil
}

// redacted returns a copy of a leaf without its secrets. With hideAll, every scalar is one.
func (l leaf) redacted(path string, hideAll bool) *tree.Node {
	keys := l.keys
	if tree.IsChartValue(keys) {
		keys = keys[3:] // a chart may be called sealed-secrets
	}
	shown := l.Sorted()
	if !slices.Contains(publicPaths, path) {
		hideByName(shown, slices.ContainsFunc(keys, redact.IsSecretName))
	}
	for n := range shown.All() {
		if n.Kind == tree.Scalar && (n.Encrypted || hideAll) {
			n.Text = redact.Placeholder
		}
	}
	return shown
}

// hideByName replaces the values that belong to a key, a variable or a flag with the name of a secret.
func hideByName(n *tree.Node, isSecret bool) {
	isSecretVariable := redact.IsSecretName(field(n, "name")) // as in a container's env
	for _, e := range n.Entries {
		namesSecret := redact.IsSecretName(e.Key) || (isSecretVariable && e.Key == "value")
		hideByName(e.Value, isSecret || namesSecret)
	}
	followsSecretFlag := false
	for _, item := range n.Items {
		isFlag := strings.HasPrefix(item.Text, "-")
		isSecretValue := followsSecretFlag && !isFlag
		followsSecretFlag = isFlag && redact.IsSecretName(item.Text)
		hideByName(item, isSecret || isSecretValue)
	}
	mayBeSecret := !n.IsBlank() && n.Tag != "!!bool"
	n.Text = redact.Text(n.Text)
	if isSecret && mayBeSecret {
		n.Text = redact.Placeholder
	}
}

// minSecretLength is the length below which a word in a message is more likely a coincidence than a quotation.
const minSecretLength = 4

// withoutSecrets returns a message without the encrypted values of root that it quotes.
func withoutSecrets(message string, root *tree.Node) string {
	for n := range root.All() {
		if n.Encrypted && n.Tag != "!!bool" && len(n.Text) >= minSecretLength {
			message = strings.NewReplacer(strconv.Quote(n.Text), redact.Placeholder, n.Text, redact.Placeholder).Replace(message)
		}
	}
	return message
}
