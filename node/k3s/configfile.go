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

// render returns the K3s configuration file for s. Tokens go here because every process can read the command line.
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
		c[name+"+"] = values // "+" appends to the user's own files. A user's flag would replace the list; see argv.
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

// authzCacheTTLArg shortens the kubelet's authorization cache. With the default of five minutes, a user who can reach
// port 10250 could still exec into pods after losing that permission.
const authzCacheTTLArg = "authorization-webhook-cache-authorized-ttl=5s"

// listFlags returns Muster's values for the repeatable flags that the user may also set. It returns nil if the user's
// arguments replace Muster's.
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
	// Sort the keys, so that the same values always render the same file.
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
