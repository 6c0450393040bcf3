package config

import (
	"slices"
	"strings"

	"github.com/muster-edge/muster/k3s/flags"
)

// changeImpact describes what a change to a key requires to take effect. The zero value is for a derived key, whose
// change is reported through the key that it derives from.
type changeImpact struct {
	restart  func(after *Config, master bool) Restart
	note     string // when the key takes effect, if only on rare occasions
	siteWide bool   // the key takes effect through the ledger, not through a node's file
	// reject explains why an existing site cannot apply the change, and what to do instead. It returns "" if the change
	// is allowed.
	reject func(f Field, before, after *Config) string
}

// The impacts that musterFields uses.
var (
	derived         = changeImpact{}
	restartsNothing = changeImpact{restart: always(RestartNone)}
	atCommit        = changeImpact{restart: always(RestartNone), siteWide: true}
	restartsAgent   = changeImpact{restart: always(RestartAgent)}
	dataDiskImpact  = changeImpact{restart: always(RestartMachine), note: "existing data stays where it is until you run " +
		"`muster os data-disk` on the node"}
	restartsK3s     = changeImpact{restart: always(RestartK3s)}
	restartsServers = changeImpact{restart: onMasters(RestartK3s), reject: rejectSharedFlagChange}
	restartsWorkers = changeImpact{restart: func(_ *Config, master bool) Restart {
		if master {
			return RestartNone
		}
		return RestartK3s
	}}
	// lanImpact restarts K3s if Kubernetes uses the LAN addresses rather than the mesh.
	lanImpact = changeImpact{restart: func(after *Config, _ bool) Restart {
		if after.UsesMesh() {
			return RestartAgent
		}
		return RestartK3s
	}}

	atInstall  = changeImpact{restart: always(RestartNone), note: "takes effect at installation"}
	atReset    = changeImpact{restart: always(RestartAgent), note: "takes effect at installation or reset"}
	atJoin     = changeImpact{restart: always(RestartNone), note: "takes effect when a machine joins the site"}
	atFounding = changeImpact{restart: always(RestartNone), note: "takes effect only at site bootstrap"}

	// configURLImpact rejects a config_url, because its content changes on all machines at once, without a rolling
	// update.
	configURLImpact = changeImpact{restart: always(RestartAgent), reject: func(_ Field, _, after *Config) string {
		if after.ConfigURL == "" {
			return ""
		}
		return "changes to the remote configuration would reach all nodes without a canary test; copy its content into " +
			"this configuration instead"
	}}
	datastoreImpact = changeImpact{restart: onMasters(RestartK3s), reject: func(_ Field, before, after *Config) string {
		if externalDatastore(before) == externalDatastore(after) { // only credentials or options changed
			return ""
		}
		return "the datastore cannot change after the cluster is initialised"
	}}
)

const reasonVPNImmutable = "cannot change on an existing site, because all nodes must use the same network and they " +
	"update one at a time"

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

// immutable returns the impact of a key that is fixed for the lifetime of a site.
func immutable(reason string) changeImpact {
	return changeImpact{restart: always(RestartNone), reject: func(Field, *Config, *Config) string { return reason }}
}

// externalDatastore returns the external datastore's endpoint without credentials and options.
func externalDatastore(c *Config) string {
	return endpointLocation(c.P2P.Auto.HA.ExternalDB.Reveal())
}

// changesOnlyNodeMetadata reports whether the field holds K3s's arguments, and these differ only in labels and taints,
// which the agent sets on the running node.
func (f Field) changesOnlyNodeMetadata(before, after *Config) bool {
	was, isArgs := f.target(before).(*Args)
	return isArgs && slices.Equal(flags.StartupArgs(*was), flags.StartupArgs(*f.target(after).(*Args)))
}

// noteOnChange returns the limits of a change's effect, or "" if there are none.
func (f Field) noteOnChange(before, after *Config) string {
	switch f.Key {
	case "k3s.args":
		return noteDelayedFlags(before, after)
	case "k3s.pod_security":
		if after.K3s.HasPodSecurity() {
			return "Services can get no new externalIPs; pods that violate it keep running, but cannot be replaced; list them " +
				"with `kubectl label --dry-run=server --overwrite namespace --all pod-security.kubernetes.io/enforce=baseline`"
		}
	case "p2p.relays":
		return noteRelayChange(before, after)
	}
	return f.impact.note
}

// clusterNetworkFlags are fixed when the cluster is initialised. The other shared flags, except those for the encryption
// of Secrets, may change if there is only one master.
var clusterNetworkFlags = []string{"cluster-cidr", "service-cidr", "cluster-dns", "cluster-domain"}

// rejectSharedFlagChange rejects changes to settings that K3s requires to be identical on all servers. Masters restart
// one at a time, and a server whose settings differ exits (k3s#12745).
func rejectSharedFlagChange(f Field, before, after *Config) string {
	if f.Key != "k3s.args" && f.Key != "k3s.embedded_registry" {
		return ""
	}
	shared := func(c *Config) map[string]string {
		return flags.Shared(c.k3sFlags(true), c.K3s.EmbeddedRegistry)
	}
	was, is := shared(before), shared(after)
	names := slices.DeleteFunc(slices.Concat(sortedKeys(was), sortedKeys(is)), func(name string) bool {
		return was[name] == is[name] || (name == "embedded-registry") != (f.Key == "k3s.embedded_registry")
	})
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		switch {
		case slices.Contains(clusterNetworkFlags, name):
			return flags.WithDashes(name) + " cannot change after the cluster is initialised"
		case before.K3s.Enabled && strings.HasPrefix(name, "secrets-encryption"):
			return flags.WithDashes(name) + " cannot change after the cluster is initialised, because the flag alone " +
				"does not convert existing Secrets and leaves a new key out of snapshots; see docs/guides/operations.md"
		case after.P2P.Masters() > 1 && name == "servicelb":
			return "--disable=servicelb cannot change, because K3s requires the same value on all masters and they " +
				"update one at a time; MetalLB can run beside ServiceLB, see docs/guides/k3s.md#metallb"
		case after.P2P.Masters() > 1:
			return flags.WithDashes(name) + " cannot change, because K3s requires the same value on " +
				"all masters and they update one at a time"
		}
	}
	return ""
}
