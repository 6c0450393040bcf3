package redact

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/internal/sanitize"
)

// minSecretLength is the length of the shortest value that is redacted. Shorter ones occur in any message by chance.
const minSecretLength = 4

// Values returns a message as one line, without the scalars of values files. Helm and the API server quote invalid
// values, and every node can read a condition. It recognises the [spellings] of a value, but not what else a template
// makes of it.
func Values(message string, values string) string {
	var root yaml.Node
	for decoder := yaml.NewDecoder(strings.NewReader(values)); ; {
		var document yaml.Node
		if err := decoder.Decode(&document); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return "the message is withheld, because it may contain the site's values"
		}
		root.Content = append(root.Content, &document)
	}
	var secrets []string
	for _, value := range scalars(&root) {
		if len(value) >= minSecretLength {
			secrets = append(secrets, spellings(value)...)
		}
	}
	slices.SortFunc(secrets, func(a, b string) int { return cmp.Compare(len(b), len(a)) }) // one may contain another
	var pairs []string
	for _, secret := range secrets {
		if len(secret) >= minSecretLength {
			pairs = append(pairs, secret, "[redacted]")
		}
	}
	words := strings.Fields(strings.NewReplacer(pairs...).Replace(message))
	return strings.TrimSuffix(sanitize.Line(strings.Join(words, " ")), ".")
}

// spellings returns a value's lines, and the value as Go, JSON, a URL and base64 encode it.
func spellings(value string) []string {
	all := []string{url.QueryEscape(value), base64.StdEncoding.EncodeToString([]byte(value))}
	inJSON, _ := json.Marshal(value) // a string is always encodable
	for _, quoted := range []string{strconv.Quote(value), string(inJSON)} {
		all = append(all, quoted[1:len(quoted)-1])
	}
	if number, err := strconv.ParseFloat(value, 64); err == nil { // Helm prints 12345678 as 1.2345678e+07
		all = append(all, fmt.Sprint(number))
	}
	for line := range strings.Lines(value) {
		all = append(all, strings.TrimSpace(line))
	}
	return all
}

// scalars returns the strings and numbers below n, except the keys of maps.
func scalars(n *yaml.Node) (all []string) {
	if tag := n.ShortTag(); n.Kind == yaml.ScalarNode && tag != "!!bool" && tag != "!!null" {
		return []string{n.Value}
	}
	for i, child := range n.Content {
		if n.Kind != yaml.MappingNode || i%2 == 1 {
			all = append(all, scalars(child)...)
		}
	}
	return all
}
