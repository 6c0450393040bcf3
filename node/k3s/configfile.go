package k3s

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"

	"gopkg.in/yaml.v3"

	"github.com/muster-edge/muster/node/k3s/upstream"
)

// configValues is K3s's configuration file: the names of its flags and their
// values (docs.k3s.io/installation/configuration#configuration-file).
type configValues map[string]any

// render returns the file that makes K3s run as s says. Tokens are in here and
// not on the command line, which every process of the machine may read.
func (s Spec) render() ([]byte, error) {
	c := configValues{"node-name": s.NodeName}
	if s.NodeIP.IsValid() {
		c["node-ip"] = s.NodeIP.String()
	}
	if flannel := cmp.Or(s.FlannelInterface, s.LANInterface); flannel != "" {
		c["flannel-iface"] = flannel
	}
	if s.ServerURL != "" {
		c["server"] = s.ServerURL
	}
	for name, values := range s.listFlags() {
		c[name+"+"] = values // "+" adds to what the user's own files say. A flag of the user's would replace it, see argv.
	}
	if s.Role == Agent {
		c["token"] = upstream.SecureToken(s.CAHash, upstream.AgentUser, s.AgentToken)
		return c.encode()
	}
	c["token"] = s.ServerToken
	if s.ServerURL != "" {
		c["token"] = upstream.SecureToken(s.CAHash, upstream.ServerUser, s.ServerToken)
	}
	c["agent-token"] = s.AgentToken
	if s.ClusterInit || s.migrating {
		c["cluster-init"] = true
	}
	if s.DatastoreEndpoint != "" {
		c["datastore-endpoint"] = s.DatastoreEndpoint
	}
	if s.NodeIP.IsValid() {
		c["advertise-address"] = s.NodeIP.String()
	}
	if s.EmbeddedRegistry {
		c["embedded-registry"] = true
	}
	return c.encode()
}

// authzCacheTTLArg has the kubelet ask Kubernetes anew who may do something. By itself it remembers a yes for five minutes,
// and whoever reaches its port 10250 would go on to run commands in pods after losing that right.
const authzCacheTTLArg = "authorization-webhook-cache-authorized-ttl=5s"

// listFlags are flags that the user may give, too, unless the user's replace all of ours.
func (s Spec) listFlags() map[string][]string {
	if s.ReplaceArgs {
		return nil
	}
	all := map[string][]string{"kubelet-arg": {authzCacheTTLArg}}
	if s.Role == Server {
		maps.Copy(all, s.electionFlags())
	}
	if s.Role == Server && len(s.TLSSANs) > 0 {
		all["tls-san"] = slices.Compact(slices.Sorted(slices.Values(s.TLSSANs)))
	}
	return all
}

func (c configValues) encode() ([]byte, error) {
	var b bytes.Buffer
	b.WriteString("# Written by muster at every start; changes here are lost. User arguments belong under k3s.args.\n")
	e := yaml.NewEncoder(&b)
	e.SetIndent(2)
	// A map's order is random, and an unchanged file must stay unchanged.
	node := &yaml.Node{Kind: yaml.MappingNode}
	for _, key := range slices.Sorted(maps.Keys(c)) {
		var k, v yaml.Node
		k.SetString(key)
		if err := v.Encode(c[key]); err != nil {
			return nil, fmt.Errorf("write K3s configuration: %s: %w", key, err)
		}
		node.Content = append(node.Content, &k, &v)
	}
	if err := e.Encode(node); err != nil {
		return nil, fmt.Errorf("write K3s configuration: %w", err)
	}
	return b.Bytes(), nil
}
