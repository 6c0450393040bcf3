package k3s

import (
	"cmp"
	"maps"
	"slices"
	"strings"
)

// proxyEnvVars are the variables by which programs are told to ask a proxy. With containerdEnvPrefix before them K3s gives them
// to containerd alone (docs.k3s.io/advanced#configuring-an-http-proxy).
var proxyEnvVars = []string{"HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "http_proxy", "https_proxy", "all_proxy"}

const containerdEnvPrefix = "CONTAINERD_"

// environment is the user's, and where that leads through a proxy, with what is reached without one. The mesh's
// addresses are chosen when the site is founded, so that nobody can have written them into NO_PROXY before.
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
		if !written { // containerd's own would take the place of everybody's
			env[upper] = appendNoProxy(cmp.Or(s.Env["NO_PROXY"], s.Env["no_proxy"]), s.NoProxy)
		}
	}
	return env
}

// appendNoProxy adds to a list what it lacks.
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
