package config

import (
	"strings"

	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/config/workerpart"
)

// keyFromSite marks a cloud-config from which [WorkerPart] has removed settings of K3s.
const keyFromSite = workerpart.KeyFromSite

// WorkerPart returns a site's cloud-config without the settings that only masters need; see [workerpart.Reduce].
//
// If the text has no such settings, WorkerPart returns it unchanged and removed is false. Otherwise the result has
// k3s.from_site or applications.values_omitted set as needed, and no comments, which may hold old secrets. It does not depend on
// the removed values, so its digest can be published. The error is an *InvalidError: the text is not
// a cloud-config.
func WorkerPart(name string, text []byte) (part []byte, removed bool, err error) {
	var r tree.Report
	parse(name, text, &r)
	if err := r.Err(); err != nil {
		return nil, false, err
	}
	root := parseRaw(name, text)
	if !workerpart.Reduce(root) {
		return text, false, nil
	}
	part, err = encode(root.YAML())
	return part, true, err
}

// findMark returns the first of these keys that is true, and its value. The key is "" if there is none.
func findMark(root *tree.Node, keys ...string) (string, *tree.Node) {
	for _, key := range keys {
		block, name, _ := strings.Cut(key, ".")
		if mark := root.Get(block).Get(name); mark != nil {
			if on, _ := tree.ParseBool(mark.Text); on {
				return key, mark
			}
		}
	}
	return "", nil
}

// IsWorkerPart reports whether [WorkerPart] has removed any of the masters' settings from a cloud-config.
func IsWorkerPart(text []byte) bool {
	key, _ := findMark(parseRaw("", text), keyFromSite, keyValuesOmitted)
	return key != ""
}

// LacksK3sSettings reports whether a cloud-config has k3s.from_site set.
func LacksK3sSettings(text []byte) bool {
	key, _ := findMark(parseRaw("", text), keyFromSite)
	return key != ""
}

// WithMasterSettings returns a copy of c in which the K3s settings that [WorkerPart] removes are restored from full.
func (c *Config) WithMasterSettings(full *Config) *Config {
	merged := *c
	merged.K3s.Args = full.K3s.Args
	merged.K3s.Env = full.K3s.Env
	merged.P2P.Auto.HA.ExternalDB = full.P2P.Auto.HA.ExternalDB
	return &merged
}
