package fleet

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/config/tree"
)

// renderedName stands for the rendered text in an error whose place is in none of the files.
const renderedName = "the merged configuration"

// validate checks the text of root. Its errors point into the files, because nobody sees the text.
func (d *Directory) validate(text []byte, root *tree.Node) error {
	if len(text) > api.MaxRequestSize {
		return fmt.Errorf("%s is larger than %d KB; put large files into the image", renderedName, api.MaxRequestSize>>10)
	}
	if d.check == nil {
		return nil
	}
	err := d.check(renderedName, text)
	if invalid, ok := errors.AsType[*tree.InvalidError](err); ok {
		origins := map[tree.Origin]tree.Origin{}
		if rendered := tree.Read(renderedName, text, new(tree.Report)); rendered != nil {
			mapOrigins(rendered, root, origins)
		}
		for i, problem := range invalid.Problems {
			invalid.Problems[i].Origin = cmp.Or(origins[problem.Origin], problem.Origin)
			invalid.Problems[i].Text = withoutSecrets(problem.Text, root)
		}
	}
	return err
}

// standInSpec is the valid end of a relay's or a witness's line.
var standInSpec = strings.Repeat("a", 26) + "@relay.example:443"

// standIns are valid values for the keys that may well be encrypted. The rules between keys are checked only if every
// value is valid.
var standIns = map[string]string{
	"p2p.relays": "relay1-" + standInSpec, "p2p.witness": "witness1-" + standInSpec,
	"notify.webhook": "https://hooks.example/", "notify.heartbeat": "https://hooks.example/",
}

// validateStored validates a configuration as far as that is possible without its encrypted values.
func (d *Directory) validateStored(stored *tree.Node) error {
	root := stored.Sorted()
	isUnknown := map[tree.Origin]bool{}
	for path, leaf := range leaves(root) {
		if !holdsEncrypted(leaf.Node) {
			continue
		}
		isUnknown[leaf.Origin] = true
		if standIns[path] != "" {
			leaf.Items = leaf.Items[:min(len(leaf.Items), 1)] // a relay must not be listed twice
		}
		for _, item := range items(leaf.Node) {
			if holdsEncrypted(item) {
				replaceCiphertext(item, cmp.Or(standIns[path], "an-encrypted-value"), isUnknown)
			}
		}
	}
	text, err := encode(root)
	if err != nil {
		return err
	}
	err = d.validate(text, root)
	if invalid, ok := errors.AsType[*tree.InvalidError](err); ok {
		invalid.Problems = slices.DeleteFunc(invalid.Problems, func(p tree.Problem) bool { return isUnknown[p.Origin] })
		if len(invalid.Problems) == 0 {
			return nil
		}
	}
	return err
}

// replaceCiphertext replaces the encrypted values in root, and adds every place in root to places.
func replaceCiphertext(root *tree.Node, standIn string, places map[tree.Origin]bool) {
	for n := range root.All() {
		places[n.Origin] = true
		if n.Encrypted && strings.HasSuffix(n.Text, ",type:bool]") {
			n.Text = "true"
		} else if n.Encrypted {
			n.Text = standIn
		}
	}
}
