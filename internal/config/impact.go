package config

import (
	"fmt"
	"slices"

	"github.com/muster-edge/muster/node/k3s/flags"
)

// changeImpact is who reads a key, and when. So it says what a change of the key takes to count. The zero value is that of a
// key which follows from another one: the other one tells of the change.
type changeImpact struct {
	restart     func(after *Config, master bool) Restart
	note        string // when the key counts, where that is seldom
	setByPolicy bool   // the site's policy has taken the key's place
	// reject says why a site that exists cannot take the change, and what to do instead; "" if it can.
	reject func(f Field, before, after *Config) string
}

// The readers of our keys.
var (
	derived         = changeImpact{}
	restartsAgent   = changeImpact{restart: always(RestartAgent)}
	hostnameImpact  = changeImpact{restart: always(RestartAgent), note: "Kubernetes and the site keep the name that they know, until `muster reset` there"}
	restartsK3s     = changeImpact{restart: always(RestartK3s)}
	restartsServers = changeImpact{restart: onMasters(RestartK3s), reject: rejectSharedFlagChange}
	restartsWorkers = changeImpact{restart: func(_ *Config, master bool) Restart {
		if master {
			return RestartNone
		}
		return RestartK3s
	}}
	// lanImpact is for cards: off the mesh Kubernetes has their addresses.
	lanImpact = changeImpact{restart: func(after *Config, _ bool) Restart {
		if after.UsesMesh() {
			return RestartAgent
		}
		return RestartK3s
	}}

	atInstall  = changeImpact{restart: always(RestartNone), note: "counts when a machine is installed"}
	atReset    = changeImpact{restart: always(RestartNone), note: "counts when a machine is installed, or reset"}
	atJoin     = changeImpact{restart: always(RestartNone), note: "counts when a machine joins its site"}
	atFounding = changeImpact{restart: always(RestartNone), note: "counts when a site is founded"}

	// configURLImpact is for what a URL gives: it changes without a turn, and on all machines at once.
	configURLImpact = changeImpact{restart: always(RestartAgent), reject: func(_ Field, _, after *Config) string {
		if after.ConfigURL == "" {
			return ""
		}
		return "nobody would try first what the URL gives: write it into this configuration"
	}}
	k3sEnabledImpact = changeImpact{restart: always(RestartNone), setByPolicy: true, reject: func(_ Field, _, after *Config) string {
		if after.K3s.Enabled {
			return policyHint("kubernetes=true")
		}
		return "the cluster that runs would have nobody to watch it: `muster node leave` and `muster reset` end it"
	}}
	datastoreImpact = changeImpact{restart: onMasters(RestartK3s), reject: func(_ Field, before, after *Config) string {
		if externalDatastore(before) == externalDatastore(after) { // another password
			return ""
		}
		return "the cluster's data is where it was initialised: leave it as it was"
	}}
)

const reasonVPNImmutable = "all machines of a site have to agree on the way between them, and change one after another: " +
	"leave it as it was; a new site can have the other"

func always(need Restart) func(*Config, bool) Restart {
	return func(*Config, bool) Restart { return need }
}

func onMasters(need Restart) func(*Config, bool) Restart {
	return func(_ *Config, master bool) Restart {
		if master {
			return need
		}
		return RestartNone
	}
}

// immutable is for what a site keeps as long as it lives.
func immutable(reason string) changeImpact {
	return changeImpact{restart: always(RestartNone), reject: func(Field, *Config, *Config) string { return reason }}
}

// setByPolicy is for what the site's policy was made of when it was founded. field is its name there.
func setByPolicy(field string) changeImpact {
	return changeImpact{restart: always(RestartNone), setByPolicy: true, reject: func(f Field, _, after *Config) string {
		value := fmt.Sprint(f.redactedValue(after))
		switch {
		case f.Key == "p2p.auto.ha.master_nodes":
			value = fmt.Sprint(after.P2P.Masters() - 1)
		case after.Origin(f.Key).IsDefault(): // it says nothing any more
			return ""
		case f.Secret:
			value = "…"
		}
		return policyHint(field + "=" + value)
	}}
}

func policyHint(setting string) string {
	return "the site's policy decides it: type `muster policy set " + setting + "` first"
}

// externalDatastore is where an external datastore is, without who asks it and how.
func externalDatastore(c *Config) string {
	return datastoreLocation(c.P2P.Auto.HA.ExternalDB.Reveal())
}

// clusterNetworkFlags are flags that a cluster is initialised with. All other shared ones can change where one master has
// nobody to share them with.
var clusterNetworkFlags = []string{"cluster-cidr", "service-cidr"}

// rejectSharedFlagChange refuses settings that K3s wants alike on all servers: one that starts with others ends, and masters
// restart one after another (k3s#12745).
func rejectSharedFlagChange(f Field, before, after *Config) string {
	if f.Key != "k3s.args" && f.Key != "k3s.embedded_registry" {
		return ""
	}
	shared := func(c *Config) map[string]string {
		words, _ := flags.SplitArgs(c.K3s.Args) // refused already
		parsedFlags, _ := flags.Parse(words)
		return flags.Shared(parsedFlags, c.K3s.EmbeddedRegistry)
	}
	was, is := shared(before), shared(after)
	names := slices.DeleteFunc(slices.Concat(sortedKeys(was), sortedKeys(is)), func(name string) bool {
		return was[name] == is[name] || (name == "embedded-registry") != (f.Key == "k3s.embedded_registry")
	})
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		switch {
		case slices.Contains(clusterNetworkFlags, name):
			return flags.WithDashes(name) + " is what the cluster was initialised with: leave it as it was"
		case after.P2P.Masters() > 1 && name == "servicelb":
			return "K3s wants --disable=servicelb on all masters or on none, and they change one after another: " +
				"leave it as it was"
		case after.P2P.Masters() > 1:
			return "K3s wants " + flags.WithDashes(name) + " alike on all masters, and they change one after another: " +
				"leave it as it was"
		}
	}
	return ""
}
