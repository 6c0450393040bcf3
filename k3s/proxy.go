package k3s

import (
	"cmp"
	"maps"
	"slices"
	"strings"
)

// proxyEnvVars are the variables that configure an HTTP proxy. With containerdEnvPrefix, K3s applies them only to
// containerd (docs.k3s.io/advanced#configuring-an-http-proxy).
var proxyEnvVars = []string{"HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "http_proxy", "https_proxy", "all_proxy"}

const containerdEnvPrefix = "CONTAINERD_"

// environment returns the user's environment, with NoProxy added to NO_PROXY if a proxy is set. The user cannot list
// the mesh range in advance, because it is chosen when the site is founded.
func (s Spec) environment() map[string]string {
	env := maps.Clone(s.Env)
	for _, prefix := range []string{"", containerdEnvPrefix} {
		if len(s.NoProxy) == 0 ||
			!slices.ContainsFunc(proxyEnvVars, func(name string) bool { return s.Env[prefix+name] != "" }) {
			continue
		}
		upper, lower := prefix+"NO_PROXY", prefix+"no_proxy"
		written := false
		for _, name := range []string{upper, lower} {
			if list := s.Env[name]; list != "" {
				env[name], written = appendNoProxy(list, s.NoProxy), true
			}
		}
		if !written { // containerd's list overrides the general one, so start from that
			env[upper] = appendNoProxy(cmp.Or(s.Env["NO_PROXY"], s.Env["no_proxy"]), s.NoProxy)
		}
	}
	return env
}

// appendNoProxy appends the missing entries to a comma-separated list.
func appendNoProxy(list string, more []string) string {
	var all []string
	for entry := range strings.SplitSeq(list, ",") {
		if entry = strings.TrimSpace(entry); entry != "" {
			all = append(all, entry)
		}
	}
	for _, entry := range more {
		if !slices.Contains(all, entry) {
			all = append(all, entry)
		}
	}
	return strings.Join(all, ",")
}
