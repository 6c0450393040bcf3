package flags

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/muster-edge/muster/k3s/upstream"
)

// Sources are the places in which a user can configure K3s.
type Sources struct {
	// Files maps the paths of K3s's configuration files to their content.
	Files map[string][]byte
	Args  []string
	Env   map[string]string
}

// Conflict is a flag for which two sources give values that K3s does not merge. Second takes precedence.
type Conflict struct{ Flag, First, Second string }

// The names of the sources that are not files.
const (
	sourceArgs = "the arguments"
	sourceEnv  = "the environment"
)

// flagsByEnv maps variables to the unreserved flags whose default they set (docs.k3s.io/cli/server).
var flagsByEnv = map[string]string{
	"K3S_DEBUG": "debug", "K3S_SELINUX": "selinux", "K3S_RESOLV_CONF": "resolv-conf",
	"K3S_LB_SERVER_PORT": "lb-server-port", "K3S_SYSTEM_DEFAULT_REGISTRY": "system-default-registry",
	"K3S_KUBECONFIG_MODE": "write-kubeconfig-mode", "K3S_KUBECONFIG_GROUP": "write-kubeconfig-group",
	"K3S_DATASTORE_CAFILE": "datastore-cafile", "K3S_DATASTORE_CERTFILE": "datastore-certfile",
	"K3S_DATASTORE_KEYFILE": "datastore-keyfile", "AWS_SESSION_TOKEN": "etcd-s3-session-token",
	"AWS_ACCESS_KEY_ID": "etcd-s3-access-key", "AWS_SECRET_ACCESS_KEY": "etcd-s3-secret-key",
}

// isList reports whether the values of a repeated flag add up.
func isList(name string) bool {
	return strings.HasSuffix(name, "-arg") || slices.Contains([]string{
		"node-label", "node-taint", "tls-san", "disable", "airgap-extra-registry", "node-internal-dns",
		"node-external-dns",
	}, name)
}

// IsConfigFile reports whether K3s reads its flags from the file with this absolute path.
func IsConfigFile(file string) bool {
	extension := strings.ToLower(path.Ext(file))
	isDropIn := path.Dir(file) == upstream.ConfigDir && (extension == ".yaml" || extension == ".yml")
	return isDropIn || file == upstream.ConfigFile
}

// Merge returns the flags that K3s runs with, sorted by name, by the rules in [upstream.ConfigDir]. It omits a source
// that cannot be parsed, and then also returns an error, which quotes no value.
func (s Sources) Merge() (all []Flag, conflicts []Conflict, err error) {
	type setting struct{ value, source string }
	merged := map[string][]setting{}
	set := func(source string, e entry) {
		if !e.appends || !isList(e.name) {
			for _, old := range merged[e.name] {
				conflict := Conflict{e.name, old.source, source}
				isLost := old.source != source && !slices.Contains(e.values, old.value)
				if isLost && !slices.Contains(conflicts, conflict) {
					conflicts = append(conflicts, conflict)
				}
			}
			merged[e.name] = nil
		}
		for _, value := range e.values {
			merged[e.name] = append(merged[e.name], setting{value, source})
		}
	}
	for _, variable := range slices.Sorted(maps.Keys(s.Env)) {
		if name := flagsByEnv[variable]; name != "" {
			set(sourceEnv, entry{name: name, values: []string{s.Env[variable]}})
		}
	}
	for _, file := range slices.Sorted(maps.Keys(s.Files)) { // config.yaml sorts before its drop-ins
		entries, parseErr := parseEntries(s.Files[file])
		if parseErr != nil {
			err = fmt.Errorf("%s is not a YAML mapping", file)
		}
		for _, e := range entries {
			set(file, e)
		}
	}
	words, splitErr := SplitArgs(s.Args)
	if splitErr != nil {
		err = splitErr
	}
	args, _ := Parse(words)
	for _, flag := range args {
		set(sourceArgs, entry{name: flag.Name, values: []string{flag.Value}, appends: true})
	}
	for _, name := range slices.Sorted(maps.Keys(merged)) {
		for _, setting := range merged[name] {
			all = append(all, Flag{name, setting.value})
		}
	}
	return all, conflicts, err
}
