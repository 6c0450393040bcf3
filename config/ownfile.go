package config

import (
	"cmp"
	"maps"
	"slices"

	"github.com/muster-edge/muster/config/tree"
)

// TokenIn returns the value of p2p.network_token in a cloud-config, or "" if it has none.
func TokenIn(text []byte) string {
	if value := parseRaw("", text).Get("p2p").Get("network_token"); value.Is(tree.Scalar) {
		return value.Text
	}
	return ""
}

// installationKeys may be in the file that a machine is installed with, and are not needed once it has its site's
// configuration. Muster itself sets p2p.join_only for every spare.
var installationKeys = []string{keyFromSite, keyValuesOmitted, "p2p.join_only", "p2p.minimum_nodes"}

// MissingKeys returns the keys of the cloud-config own that have a value, or a list item, that none of the others has.
// The names have at most two parts, as in "k3s-agent.args", because deeper ones may be secret. Keys that matter only
// before a machine has joined are left out.
func MissingKeys(own []byte, others ...[]byte) (keys []string) {
	missing := valuesByKey(own)
	for _, key := range installationKeys {
		delete(missing, key)
	}
	for _, text := range others {
		values := valuesByKey(text)
		maps.DeleteFunc(missing, func(key string, value *tree.Node) bool { return includes(values[key], value) })
	}
	return sortedKeys(missing)
}

// valuesByKey returns the values in the first two levels of a cloud-config, or none if it is invalid.
func valuesByKey(text []byte) map[string]*tree.Node {
	values := map[string]*tree.Node{}
	for _, e := range cmp.Or(parseRaw("", text), &tree.Node{}).Entries {
		if !e.Value.Is(tree.Map) {
			values[tree.SafeKey(e.Key)] = e.Value
		}
		for _, below := range e.Value.Entries {
			values[tree.SafeKey(e.Key)+"."+tree.SafeKey(below.Key)] = below.Value
		}
	}
	return values
}

// includes reports whether whole, which may be nil, has every entry and list item of part.
func includes(whole, part *tree.Node) bool {
	whole = cmp.Or(whole, &tree.Node{})
	for _, e := range part.Entries {
		if !includes(whole.Get(e.Key), e.Value) {
			return false
		}
	}
	for _, item := range part.Items {
		if !slices.ContainsFunc(whole.Items, func(other *tree.Node) bool { return includes(other, item) }) {
			return false
		}
	}
	return !part.Is(tree.Scalar) || part.Text == whole.Text
}
