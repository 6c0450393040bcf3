package config

import (
	"fmt"
	"slices"

	"github.com/muster-edge/muster/node/k3s/flags"
)

// reader is who reads a key, and when. So it says what a change of the key takes to count. The zero value is that of a
// key which follows from another one: the other one tells of the change.
type reader struct {
	by     func(after *Config, master bool) Need
	note   string // when the key counts, where that is seldom
	policy bool   // the site's policy has taken the key's place
	// refuse says why a site that exists cannot take the change, and what to do instead; "" if it can.
	refuse func(f Field, before, after *Config) string
}

// The readers of our keys.
var (
	withAnother = reader{}
	byAgent     = reader{by: always(NeedsAgent)}
	byName      = reader{by: always(NeedsAgent), note: "Kubernetes and the site keep the name that they know, until `muster reset` there"}
	byK3s       = reader{by: always(NeedsK3s)}
	byServers   = reader{by: serversNeed(NeedsK3s), refuse: refuseShared}
	byWorkers   = reader{by: func(_ *Config, master bool) Need {
		if master {
			return NeedsNothing
		}
		return NeedsK3s
	}}
	// byLAN is for cards: off the mesh Kubernetes has their addresses.
	byLAN = reader{by: func(after *Config, _ bool) Need {
		if after.OnMesh() {
			return NeedsAgent
		}
		return NeedsK3s
	}}

	atInstall  = reader{by: always(NeedsNothing), note: "counts when a machine is installed"}
	atReset    = reader{by: always(NeedsNothing), note: "counts when a machine is installed, or reset"}
	atEntry    = reader{by: always(NeedsNothing), note: "counts when a machine joins its site"}
	atFounding = reader{by: always(NeedsNothing), note: "counts when a site is founded"}

	// untried is for what a URL gives: it changes without a turn, and on all machines at once.
	untried = reader{by: always(NeedsAgent), refuse: func(_ Field, _, after *Config) string {
		if after.ConfigURL == "" {
			return ""
		}
		return "nobody would try first what the URL gives: write it into this configuration"
	}}
	byCluster = reader{by: always(NeedsNothing), policy: true, refuse: func(_ Field, _, after *Config) string {
		if after.K3s.Enabled {
			return policySays("kubernetes=true")
		}
		return "the cluster that runs would have nobody to watch it: `muster node leave` and `muster reset` end it"
	}}
	byDatastore = reader{by: serversNeed(NeedsK3s), refuse: func(_ Field, before, after *Config) string {
		if datastoreOf(before) == datastoreOf(after) { // another password
			return ""
		}
		return "the cluster's data is where it was initialised: leave it as it was"
	}}
)

const oneWay = "all machines of a site have to agree on the way between them, and change one after another: " +
	"leave it as it was; a new site can have the other"

func always(need Need) func(*Config, bool) Need { return func(*Config, bool) Need { return need } }

func serversNeed(need Need) func(*Config, bool) Need {
	return func(_ *Config, master bool) Need {
		if master {
			return need
		}
		return NeedsNothing
	}
}

// never is for what a site keeps as long as it lives.
func never(why string) reader {
	return reader{by: always(NeedsNothing), refuse: func(Field, *Config, *Config) string { return why }}
}

// byPolicy is for what the site's policy was made of when it was founded. field is its name there.
func byPolicy(field string) reader {
	return reader{by: always(NeedsNothing), policy: true, refuse: func(f Field, _, after *Config) string {
		value := fmt.Sprint(f.shown(after))
		switch {
		case f.Key == "p2p.auto.ha.master_nodes":
			value = fmt.Sprint(after.P2P.Masters() - 1)
		case after.Origin(f.Key).IsDefault(): // it says nothing any more
			return ""
		case f.Secret:
			value = "…"
		}
		return policySays(field + "=" + value)
	}}
}

func policySays(setting string) string {
	return "the site's policy decides it: type `muster policy set " + setting + "` first"
}

// datastoreOf is where an external datastore is, without who asks it and how.
func datastoreOf(c *Config) string {
	return datastoreLocation(c.P2P.Auto.HA.ExternalDB.Reveal())
}

// clusterNetworks are flags that a cluster is initialised with. All other shared ones can change where one master has
// nobody to share them with.
var clusterNetworks = []string{"cluster-cidr", "service-cidr"}

// refuseShared refuses settings that K3s wants alike on all servers: one that starts with others ends, and masters
// restart one after another (k3s#12745).
func refuseShared(f Field, before, after *Config) string {
	if f.Key != "k3s.args" && f.Key != "k3s.embedded_registry" {
		return ""
	}
	shared := func(c *Config) map[string]string {
		words, _ := flags.Words(c.K3s.Args) // refused already
		given, _ := flags.Read(words)
		return flags.Shared(given, c.K3s.EmbeddedRegistry)
	}
	was, is := shared(before), shared(after)
	names := slices.DeleteFunc(slices.Concat(sortedKeys(was), sortedKeys(is)), func(name string) bool {
		return was[name] == is[name] || (name == "embedded-registry") != (f.Key == "k3s.embedded_registry")
	})
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		switch {
		case slices.Contains(clusterNetworks, name):
			return flags.Dashes(name) + " is what the cluster was initialised with: leave it as it was"
		case after.P2P.Masters() > 1 && name == "servicelb":
			return "K3s wants --disable=servicelb on all masters or on none, and they change one after another: " +
				"leave it as it was"
		case after.P2P.Masters() > 1:
			return "K3s wants " + flags.Dashes(name) + " alike on all masters, and they change one after another: " +
				"leave it as it was"
		}
	}
	return ""
}
