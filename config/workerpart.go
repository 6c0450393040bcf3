package config

import (
	"slices"
	"strings"

	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/k3s/flags"
)

// keyFromSite marks a cloud-config from which [WorkerPart] has removed settings of K3s.
const keyFromSite = "k3s.from_site"

// WorkerPart returns a site's cloud-config without the settings that only masters need; see [RemoveMasterSettings].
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
	if !RemoveMasterSettings(root) {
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

// RemoveMasterSettings removes the settings that only masters need, and reports whether there were any:
// applications.values, k3s.env, the credentials and options of p2p.auto.ha.external_db, and all of k3s.args except the
// flags that define the cluster. root must have no dotted keys.
func RemoveMasterSettings(root *tree.Node) (removed bool) {
	k3s := root.Get("k3s")
	removedArgs := removePrivateArgs(k3s.Get("args"))
	removedEnv := clearMap(k3s.Get("env"))
	removedCredentials := removeCredentials(root.Get("p2p").Get("auto").Get("ha").Get("external_db"))
	removedK3s := removedArgs || removedEnv || removedCredentials
	removedValues := clearMap(root.Get("applications").Get("values"))
	if !removedK3s && !removedValues {
		return false
	}
	// The marks are separate because the agent restarts when k3s.from_site changes, and values must restart nothing.
	if removedK3s {
		setMark(root, keyFromSite)
	}
	if removedValues {
		setMark(root, keyValuesOmitted)
	}
	return true
}

// setMark sets a key of the form BLOCK.NAME to true.
func setMark(root *tree.Node, key string) {
	block, name, _ := strings.Cut(key, ".")
	if !root.Get(block).Is(tree.Map) {
		root.Set(block, root.Origin, &tree.Node{Kind: tree.Map})
	}
	root.Get(block).Set(name, root.Origin, &tree.Node{Kind: tree.Scalar, Tag: "!!bool", Text: "true"})
}

// isPublicFlag reports whether workers may read a flag of `k3s server`. These flags hold no secrets and define the
// cluster: the coordinator compares them before it promotes a worker, and a worker that recovers the site needs them.
func isPublicFlag(name string) bool {
	_, shared := flags.SharedDefaults[name]
	return shared || name == "disable" || name == "node-taint"
}

// removePrivateArgs reduces k3s.args to its public flags, and reports whether there was anything else.
func removePrivateArgs(args *tree.Node) bool {
	if args == nil || args.IsZero() {
		return false
	}
	items := args.Items
	if args.Kind == tree.Scalar {
		items = []*tree.Node{args}
	}
	var texts []string
	for _, item := range items {
		texts = append(texts, item.Text)
	}
	words, err := flags.SplitArgs(texts)
	parsedFlags, stray := flags.Parse(words)
	public := slices.DeleteFunc(slices.Clone(parsedFlags), func(f flags.Flag) bool { return !isPublicFlag(f.Name) })
	understood := args.Kind == tree.List && err == nil && !stray
	if understood && len(public) == len(parsedFlags) {
		return false
	}
	*args = tree.Node{Kind: tree.List}
	for _, flag := range public {
		arg := flags.WithDashes(flag.Name) + "=" + quoteWord(flag.Value)
		args.Items = append(args.Items, &tree.Node{Kind: tree.Scalar, Tag: "!!str", Text: arg})
	}
	return true
}

// quoteWord quotes a value so that [flags.Split] returns it as one word.
func quoteWord(value string) string {
	if !strings.ContainsAny(value, " \t\"'") {
		return value
	}
	return "'" + strings.ReplaceAll(value, "'", `'"'"'`) + "'"
}

// clearMap empties a map, and reports whether it held anything.
func clearMap(n *tree.Node) bool {
	if n == nil || n.IsZero() {
		return false
	}
	*n = tree.Node{Kind: tree.Map}
	return true
}

// removeCredentials reduces a datastore endpoint to its location, and reports whether there was anything else.
func removeCredentials(endpoint *tree.Node) bool {
	if endpoint == nil || endpoint.IsZero() {
		return false
	}
	location := endpointLocation(endpoint.Text)
	if location == endpoint.Text {
		return false
	}
	*endpoint = tree.Node{Kind: tree.Scalar, Tag: "!!str", Text: location}
	return true
}

// endpointLocation returns an endpoint without user, password and query, as the site's policy has it. K3s endpoints
// are not all URLs ("mysql://user:pass@tcp(host:3306)/db"), and such a password may contain "?" and "@".
func endpointLocation(endpoint string) string {
	scheme, rest, _ := strings.Cut(endpoint, "://")
	location, _, _ := strings.Cut(rest[strings.LastIndexByte(rest, '@')+1:], "?")
	return scheme + "://" + location
}
