package fleet

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"github.com/muster-edge/muster/config/tree"
)

// standIns are valid values for the keys that may well be encrypted. The rules between keys are checked only if every
// value is valid.
var standIns = map[string]string{
	"p2p.witness":    "witness1-" + strings.Repeat("a", 26) + "@relay.example:443",
	"notify.webhook": "https://hooks.example/", "notify.heartbeat": "https://hooks.example/",
}

// withStandIns returns a copy of stored without ciphertext, and the places whose real values are unknown.
func withStandIns(stored *tree.Node) (root *tree.Node, isUnknown map[tree.Origin]bool) {
	root = stored.Sorted()
	isUnknown = map[tree.Origin]bool{}
	for path, leaf := range leaves(root) {
		if countCiphertext(leaf.Node) == 0 {
			continue
		}
		isUnknown[leaf.Origin] = true
		for _, item := range items(leaf.Node) {
			if countCiphertext(item) > 0 {
				replaceCiphertext(item, cmp.Or(standIns[path], "an-encrypted-value"), isUnknown)
			}
		}
	}
	return root, isUnknown
}

// validateStored validates a configuration as far as that is possible without its encrypted values.
func validateStored(stored *tree.Node) error {
	root, isUnknown := withStandIns(stored)
	text, err := encode(root)
	if err != nil {
		return err
	}
	err = validate(text, root)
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
		places[tree.Origin{File: n.Origin.File, Line: n.Origin.Line}] = true // errors in steps have no column
		if n.IsCiphertext() && strings.HasSuffix(n.Text, ",type:bool]") {
			n.Text = "true"
		} else if n.IsCiphertext() {
			n.Text = standIn
		}
	}
}

// preview returns a stored state with a text that tells its site no secret, not even whether a guess is right. has is
// what the site says that it runs, and source is the stored state that it got that from, or zero.
//
// A value with the same ciphertext as in source becomes the site's own value, so that the site predicts no restart for
// it. Any other keeps its ciphertext, and has a stand-in in the text.
func (s Desired) preview(source Desired, has *tree.Node) (Desired, error) {
	own := map[string]*tree.Node{} // by ciphertext
	earlier := cmp.Or(source.root, new(tree.Node)).Sorted()
	for n := range earlier.All() {
		own[n.Text] = n
	}
	fillIn(earlier, has)
	s.root = s.root.Sorted()
	for n := range s.root.All() {
		if n.Encrypted {
			fillIn(n, own[n.Text])
		}
	}
	root, _ := withStandIns(s.root)
	text, err := encode(root)
	s.Text = string(text)
	return s, err
}
